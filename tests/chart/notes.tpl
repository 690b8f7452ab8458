{{- /* Returns the chart's notes as an object. The tests in tests/chart render it in a copy of the chart. */ -}}
apiVersion: v1
kind: Notes
metadata: {name: notes}
text: {{ include (print .Template.BasePath "/NOTES.txt") . | toJson }}

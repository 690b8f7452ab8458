# Generated from deploy/templates by `make reference`, which overwrites any edits.
# Limits node drains to one server at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: consul-server
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}

# Makes Prometheus trust Consul's CA if the servers use TLS, and removes the temporary annotation.
# These patches are transformers, because kustomize applies `patches` before `replacements`.
apiVersion: builtin
kind: PatchTransformer
metadata: {name: add-ca}
target: {kind: PodMonitor, name: consul-server, annotationSelector: api-port=https}
patch: |
  - {op: add, path: /spec/podMetricsEndpoints/1/tlsConfig/ca, value: {configMap: {name: consul-ca, key: ca.pem}}}
---
apiVersion: builtin
kind: PatchTransformer
metadata: {name: remove-annotation}
target: {kind: PodMonitor, name: consul-server}
patch: |
  - {op: remove, path: /metadata/annotations/api-port}

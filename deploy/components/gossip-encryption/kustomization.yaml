# For deploy/server and deploy/client: encrypts gossip with the key in the consul-gossip Secret,
# which must exist in the namespaces of both servers and clients. components/secure includes this
# component and creates the Secret. To create it yourself:
#     consul keygen | sed 's/.*/{"encrypt": "&"}/' | kubectl create secret generic consul-gossip --from-file=gossip.json=/dev/stdin
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: "StatefulSet|DaemonSet", name: "consul-(server|client)"}
    patch: |
      - {op: test, path: /spec/template/spec/volumes/0/name, value: config}
      - {op: add, path: /spec/template/spec/volumes/0/projected/sources/-, value: {secret: {name: consul-gossip}}}

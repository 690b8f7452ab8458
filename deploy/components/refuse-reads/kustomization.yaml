# For deploy/server: makes a starting server refuse reads until it has applied its log, even if a
# script in its Pod turns that default off. See docs/limits.md#wrong-answers-from-a-restarted-server.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: StatefulSet, name: consul-server}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: CONVENE_REFUSE_READS_UNTIL_READY, value: "true"}}

# For deploy/server, if the cluster has client agents: a restarted server refuses reads until it is
# ready, so that the clients retry them on another server instead of getting wrong answers. This has
# no effect with components/init-container. See docs/limits.md#wrong-answers-from-a-restarted-server.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: StatefulSet, name: consul-server}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: CONVENE_REFUSE_READS_UNTIL_READY, value: "true"}}

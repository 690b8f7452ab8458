# For deploy/client: registers each node's annotated Pods in Consul. docs/reference/labels.md lists
# the annotations. Set `namespace` in your kustomization, because the ClusterRoleBinding needs the
# ServiceAccount's namespace.
#
# `sync` does not start without the ConfigMap consul-sync. List the namespaces whose Pods may
# register services, also under each other's names, or use `*` for all:
#     configMapGenerator: [{name: consul-sync, literals: ["namespaces=shop,billing"]}]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [../../sync/access]
images:
  - {name: convene, newTag: 0.1.0}
patches:
  - target: {kind: DaemonSet, name: consul-client}
    patch: |
      - {op: add, path: /spec/template/spec/serviceAccountName, value: consul-sync}
      # A rollout moves on to the next node only after this node's applications are registered
      # again.
      - {op: add, path: /spec/template/spec/readinessGates, value: [{conditionType: convene.dev/registered}]}
      - op: add
        path: /spec/template/spec/containers/-
        value:
          name: sync
          image: convene
          args: [sync]
          env:
            # Needed only with ACLs. The token comes from the consul-sync-acl Secret, and needs the
            # policy in deploy/policies/sync.hcl.
            - {name: CONSUL_HTTP_TOKEN_FILE, value: /consul/sync/token}
            - {name: CONVENE_NAMESPACES, valueFrom: {configMapKeyRef: {name: consul-sync, key: namespaces}}}
          resources: {requests: {cpu: 20m, memory: 48Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            # convene reads the agent's API address from `data` and its certificates from `config`.
            - {name: data, mountPath: /consul/data, readOnly: true}
            - {name: config, mountPath: /consul/config, readOnly: true}
            - {name: sync-token, mountPath: /consul/sync, readOnly: true}
            - {name: kubernetes-api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      - {op: add, path: /spec/template/spec/volumes/-, value: {name: sync-token, secret: {secretName: consul-sync-acl, optional: true}}}
      - op: add
        path: /spec/template/spec/volumes/-
        value:
          name: kubernetes-api
          projected:
            sources:
              # Kubernetes extends a token with exactly this lifetime to a year, so that it
              # outlasts an etcd outage, during which no new token is issued.
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}

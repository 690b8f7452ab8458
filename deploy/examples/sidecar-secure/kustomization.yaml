# deploy/examples/sidecar for servers with ACLs, TLS and gossip encryption, such as those of the Helm chart. In another namespace, first copy
# the Secrets: see docs/security.md#clients-in-another-namespace. The application needs a token of its own.
#     kubectl apply -k deploy/examples/sidecar-secure
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../sidecar]
configMapGenerator:
  - {name: app-consul-config, files: [client.hcl]}
patches:
  - target: {kind: Deployment, name: app}
    patch: |
      - {op: test, path: /spec/template/spec/initContainers/1/name, value: consul}
      - {op: add, path: /spec/template/spec/initContainers/1/args/-, value: -config-dir=/consul/config}
      - {op: add, path: /spec/template/spec/initContainers/1/env/-, value: {name: CONSUL_HTTP_TOKEN_FILE, value: /consul/config/token}}
      - {op: add, path: /spec/template/spec/initContainers/1/volumeMounts/-, value: {name: consul-config, mountPath: /consul/config, readOnly: true}}
      - op: add
        path: /spec/template/spec/volumes/-
        value:
          name: consul-config
          projected:
            sources:
              - configMap: {name: app-consul-config}
              - configMap: {name: consul-ca}
              - secret: {name: consul-client-acl}
              - secret: {name: consul-gossip}

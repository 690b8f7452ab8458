# For deploy/recover, if the servers use `convene init`: runs `convene recover` in the Consul image.
# convene can then compact the whole log into a snapshot first, so that the recovery keeps all
# intentions, proxies and config entries. Use the same image as your servers.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: Pod, name: convene-recover}
    patch: |
      - op: add
        path: /spec/initContainers
        value:
          - name: install
            image: convene
            args: [install, /shared]
            volumeMounts: [{name: convene, mountPath: /shared}]
      - {op: copy, from: /spec/containers/0/resources, path: /spec/initContainers/0/resources}
      - {op: copy, from: /spec/containers/0/securityContext, path: /spec/initContainers/0/securityContext}
      - {op: replace, path: /spec/containers/0/image, value: hashicorp/consul}
      - {op: add, path: /spec/containers/0/command, value: [/convene/convene]}
      - {op: add, path: /spec/containers/0/volumeMounts/-, value: {name: convene, mountPath: /convene, readOnly: true}}
      - {op: add, path: /spec/volumes/-, value: {name: convene, emptyDir: {}}}
images:
  - {name: convene, newTag: 0.1.0}
  - {name: hashicorp/consul, newTag: 1.22.6}

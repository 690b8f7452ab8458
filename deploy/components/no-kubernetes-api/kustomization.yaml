# For deploy/server: removes access to the Kubernetes API. The servers discover each other through
# DNS, and run without a cluster marker or a restart lock. DNS does not provide the number of
# servers, so change CONVENE_EXPECT below unless you have three.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: consul-server}
      spec:
        template:
          spec:
            automountServiceAccountToken: false
            containers: [{name: consul, env: [{name: CONVENE_EXPECT, value: "3"}]}]
  - patch: |
      apiVersion: rbac.authorization.k8s.io/v1
      kind: RoleBinding
      metadata: {name: consul-server}
      $patch: delete
  - patch: |
      apiVersion: rbac.authorization.k8s.io/v1
      kind: Role
      metadata: {name: consul-server}
      $patch: delete

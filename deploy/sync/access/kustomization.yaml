# The RBAC permissions of `convene sync`. Set `namespace` in your kustomization, because the
# ClusterRoleBinding needs the ServiceAccount's namespace.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [access.yaml]

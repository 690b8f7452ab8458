apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: consul-backup
  labels:
    app.kubernetes.io/name: consul
    app.kubernetes.io/component: backup
    # The command for uninstalling in docs/operate.md spares objects with this label.
    convene.dev/keep: "true"
  # These annotations keep the backups if Argo CD, Helm or Flux removes everything else.
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 5Gi}}

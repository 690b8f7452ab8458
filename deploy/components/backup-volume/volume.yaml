apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: consul-backup
  labels:
    app.kubernetes.io/name: consul
    app.kubernetes.io/component: backup
    # The command for uninstalling in docs/operate.md spares objects with this label.
    convene.dev/keep: "true"
  # These annotations keep the backups if Argo CD, Helm, Flux, kpt, Config Sync or kapp removes everything else. `kubectl apply --prune` knows
  # no such annotation: see docs/backups.md#pruning.
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    client.lifecycle.config.k8s.io/deletion: detach
    helm.sh/resource-policy: keep
    kapp.k14s.io/delete-strategy: orphan
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 5Gi}}

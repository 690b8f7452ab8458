apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: consul-backup
  labels:
    app.kubernetes.io/name: consul
    app.kubernetes.io/component: backup
    # The uninstall command in docs/operate.md skips objects with this label.
    convene.dev/keep: "true"
  # These annotations stop Argo CD, Helm, Flux, kpt, Config Sync and kapp from pruning the backups.
  # `kubectl apply --prune` has no equivalent: see docs/backups.md#pruning.
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    client.lifecycle.config.k8s.io/deletion: detach
    helm.sh/resource-policy: keep
    kapp.k14s.io/delete-strategy: orphan
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 5Gi}}

# Generated from deploy/templates by `make reference`, which overwrites any edits.
# If you disable backups, `kubectl apply --prune` deletes this PVC and its backups: see
# docs/backups.md#pruning.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: consul-backup
  # The uninstall command in docs/operate.md skips objects with the label convene.dev/keep. The
  # annotations stop Argo CD, Helm, Flux, kpt, Config Sync and kapp from pruning the backups.
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/name: consul
    convene.dev/keep: "true"
  annotations:
    argocd.argoproj.io/compare-options: IgnoreExtraneous
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    client.lifecycle.config.k8s.io/deletion: detach
    helm.sh/resource-policy: keep
    kapp.k14s.io/delete-strategy: orphan
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 5Gi}}

apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: consul-server
  labels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
spec:
  groups:
    - name: consul-server
      rules:
        - alert: ConsulNoLeader
          # The [1h] range keeps the alert firing for an hour after all servers were deleted.
          expr: count by (namespace) (last_over_time(up{job="consul-server"}[1h])) unless max by (namespace) (consul_server_isLeader) == 1
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: Consul in {{ $labels.namespace }} has no leader, so nothing can be written.
            runbook: docs/monitoring.md#consulnoleader
        - alert: ConsulMetricsMissing
          # Without metrics, no other alert can fire.
          expr: absent(up{job="consul-server"})
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: Prometheus has no metrics of any Consul server, so no other alert can fire.
            runbook: docs/monitoring.md#consulmetricsmissing
        - alert: ConveneNeedsOperator
          expr: |
            max by (namespace, pod, reason) (convene_waiting)
            and on (namespace, pod) (convene_needs_operator == 1)
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.pod }} in {{ $labels.namespace }} cannot start until an operator acts, with the reason {{ $labels.reason }}."
            runbook: docs/monitoring.md#conveneneedsoperator
        - alert: ConveneWaits
          expr: max by (namespace, pod, reason) (convene_waiting) == 1
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The start of {{ $labels.pod }} in {{ $labels.namespace }} waits, with the reason {{ $labels.reason }}.
            runbook: docs/monitoring.md#convenewaits
        - alert: ConsulServerNotStoring
          expr: max by (namespace, pod) (convene_log_stalled_seconds > 30 or convene_disk_wait_seconds > 30)
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.pod }} in {{ $labels.namespace }} stores no writes, so it does not count for a majority."
            runbook: docs/monitoring.md#consulservernotstoring
        - alert: ConsulVolumeFills
          # Consul preallocates 64 MiB for each log segment.
          expr: |
            min by (namespace, pod) (convene_volume_free_bytes < clamp_min(convene_volume_size_bytes / 10, 128 * 2^20)
            and convene_volume_size_bytes > 0)
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The volume of {{ $labels.pod }} in {{ $labels.namespace }} has only {{ $value | humanize1024 }}B free.
            runbook: docs/monitoring.md#consulvolumefills
        - alert: ConsulPVCDeleted
          # A planned disk replacement deletes the Pod right after its PVC, and the shutdown can
          # take the whole grace period.
          expr: |
            max by (namespace, pod) (convene_pvc_terminating) == 1
            unless on (namespace, pod) convene_phase{phase="stopping"} == 1
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: The PVC of {{ $labels.pod }} in {{ $labels.namespace }} was deleted, so its data lasts only until the Pod stops. Run convene replace-disk for one server at a time.
            runbook: docs/monitoring.md#consulpvcdeleted
        # The next two alerts use only the leader's metrics, because followers report stale values.
        - alert: ConsulQuorumAtRisk
          expr: |
            consul_autopilot_failure_tolerance == 0 and consul_server_isLeader == 1
            and on (namespace) count by (namespace) (up{job="consul-server"}) > 1
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: If Consul in {{ $labels.namespace }} loses one more server, it will have no leader.
            runbook: docs/monitoring.md#consulquorumatrisk
        - alert: ConsulServerUnhealthy
          expr: consul_autopilot_healthy == 0 and consul_server_isLeader == 1
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: Consul in {{ $labels.namespace }} has a server that is away or lags behind.
            runbook: docs/monitoring.md#consulserverunhealthy
        - alert: ConsulLeaderUnstable
          # The threshold is 5 because a rollout of three servers already causes one or two
          # elections.
          expr: sum by (namespace) (increase(consul_raft_state_leader[30m])) > 5
          labels: {severity: warning}
          annotations:
            summary: Consul in {{ $labels.namespace }} changes its leader again and again.
            runbook: docs/monitoring.md#consulleaderunstable
        - alert: ConsulCertificateExpires
          # The metric is the number of seconds until a certificate expires, or 0 without TLS.
          # Consul 2 reports it only hourly, so the query looks back two hours.
          expr: min by (namespace, pod) (last_over_time(consul_agent_tls_cert_expiry[2h]) != 0) < 14 * 86400
          labels: {severity: warning}
          annotations:
            summary: The certificate of {{ $labels.pod }} in {{ $labels.namespace }} expires in {{ $value | humanizeDuration }}.
            runbook: docs/monitoring.md#consulcertificateexpires
        - alert: ConsulCAExpires
          # A short-lived CA counts only in the last quarter of its lifetime. cert-manager renews
          # when a third is left. A certificate that does not lead to the CA file has no CA metrics.
          expr: |
            min by (namespace) (convene_ca_expiry_timestamp_seconds
            < time() + clamp_max(convene_ca_lifetime_seconds / 4, 90 * 86400))
            or max by (namespace) (min_over_time(convene_certificate_untrusted[5m]) == 1)
          labels: {severity: warning}
          annotations:
            summary: The CA of Consul in {{ $labels.namespace }} {{ if eq $value 1.0 }}did not issue a server's certificate{{ else }}is valid only until {{ $value | humanizeTimestamp }}{{ end }}.
            runbook: docs/monitoring.md#consulcaexpires
        - alert: ConsulBackupOverdue
          # These metrics come from kube-state-metrics. The second one is missing until a backup succeeds.
          expr: |
            max by (namespace) (kube_cronjob_status_last_schedule_time{cronjob="consul-backup"}) unless
            max by (namespace) (kube_cronjob_status_last_successful_time{cronjob="consul-backup"}) >=
            max by (namespace) (kube_cronjob_status_last_schedule_time{cronjob="consul-backup"})
          # Tolerate one failure, because the next hourly backup may succeed.
          for: 90m
          labels: {severity: warning}
          annotations:
            summary: Backups of Consul in {{ $labels.namespace }} fail.
            runbook: docs/monitoring.md#consulbackupoverdue
        - alert: ConveneUnprotected
          expr: max by (namespace, pod) (convene_unprotected) == 1
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: convene does not protect {{ $labels.pod }} in {{ $labels.namespace }}, since it cannot read its settings.
            runbook: docs/monitoring.md#conveneunprotected

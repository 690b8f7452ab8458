# Test cases for promtool: which alerts fire for which metrics. Each namespace is a cluster. The
# expected results list every alert that fires.
rule_files: [rules.json]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      # A healthy cluster of three servers without TLS. The followers report stale autopilot
      # metrics, or none.
      - {series: 'up{job="consul-server", namespace="well", pod="0"}', values: 1x40}
      - {series: 'up{job="consul-server", namespace="well", pod="1"}', values: 1x40}
      - {series: 'consul_server_isLeader{namespace="well", pod="0"}', values: 1x40}
      - {series: 'consul_server_isLeader{namespace="well", pod="1"}', values: 0x40}
      - {series: 'consul_autopilot_healthy{namespace="well", pod="0"}', values: 1x40}
      - {series: 'consul_autopilot_healthy{namespace="well", pod="1"}', values: 0x40}
      - {series: 'consul_autopilot_failure_tolerance{namespace="well", pod="0"}', values: 1x40}
      - {series: 'consul_autopilot_failure_tolerance{namespace="well", pod="1"}', values: 0x40}
      - {series: 'consul_raft_state_leader{namespace="well", pod="0"}', values: 1x40}
      - {series: 'consul_agent_tls_cert_expiry{namespace="well", pod="0"}', values: 0x40}
      # A single-server cluster. Its failure tolerance is always 0, which must not trigger an alert.
      - {series: 'up{job="consul-server", namespace="alone", pod="0"}', values: 1x40}
      - {series: 'consul_server_isLeader{namespace="alone", pod="0"}', values: 1x40}
      - {series: 'consul_autopilot_healthy{namespace="alone", pod="0"}', values: 1x40}
      - {series: 'consul_autopilot_failure_tolerance{namespace="alone", pod="0"}', values: 0x40}
      # A rollout: the cluster has no leader in two samples, holds two elections, and is briefly one
      # server short.
      - {series: 'up{job="consul-server", namespace="rollout", pod="0"}', values: 1x40}
      - {series: 'up{job="consul-server", namespace="rollout", pod="1"}', values: 1x40}
      - {series: 'consul_server_isLeader{namespace="rollout", pod="0"}', values: 1x8 0 1 0 1x29}
      - {series: 'consul_autopilot_healthy{namespace="rollout", pod="0"}', values: 1x8 0x2 1x29}
      - {series: 'consul_autopilot_failure_tolerance{namespace="rollout", pod="0"}', values: 1x8 0x2 1x29}
      - {series: 'consul_raft_state_leader{namespace="rollout", pod="0"}', values: 1x8 2 2 3x30}
      # convene is waiting in every Pod, so no agent is running.
      - {series: 'up{job="consul-server", namespace="waits", pod="0"}', values: 0x40}
      - {series: 'up{job="consul-server", namespace="waits", pod="1"}', values: 0x40}
      - {series: 'convene_waiting{job="convene", namespace="waits", pod="0", reason="PeerUnknown"}', values: 1x40}
      - {series: 'convene_needs_operator{job="convene", namespace="waits", pod="0"}', values: 0x40}
      - {series: 'convene_waiting{job="convene", namespace="stuck", pod="0", reason="QuorumLost"}', values: 1x40}
      - {series: 'convene_needs_operator{job="convene", namespace="stuck", pod="0"}', values: 1x40}
      # All Pods were deleted ten minutes before the alerts are evaluated.
      - {series: 'up{job="consul-server", namespace="deleted", pod="0"}', values: 1x25 stale}
      - {series: 'consul_server_isLeader{namespace="deleted", pod="0"}', values: 1x25 stale}
      # Two of three servers are down.
      - {series: 'up{job="consul-server", namespace="no-quorum", pod="0"}', values: 1x40}
      - {series: 'consul_server_isLeader{namespace="no-quorum", pod="0"}', values: 0x40}
      # One of three servers is down.
      - {series: 'up{job="consul-server", namespace="one-lost", pod="0"}', values: 1x40}
      - {series: 'up{job="consul-server", namespace="one-lost", pod="1"}', values: 1x40}
      - {series: 'consul_server_isLeader{namespace="one-lost", pod="0"}', values: 1x40}
      - {series: 'consul_autopilot_healthy{namespace="one-lost", pod="0"}', values: 0x40}
      - {series: 'consul_autopilot_failure_tolerance{namespace="one-lost", pod="0"}', values: 0x40}
      # One of five servers is down. The cluster tolerates one more failure.
      - {series: 'up{job="consul-server", namespace="one-of-five", pod="0"}', values: 1x40}
      - {series: 'consul_server_isLeader{namespace="one-of-five", pod="0"}', values: 1x40}
      - {series: 'consul_autopilot_healthy{namespace="one-of-five", pod="0"}', values: 0x40}
      - {series: 'consul_autopilot_failure_tolerance{namespace="one-of-five", pod="0"}', values: 1x40}
      # convene cannot read the config of one server.
      - {series: 'convene_unprotected{namespace="unread", pod="0"}', values: 1x40}
      - {series: 'convene_unprotected{namespace="unread", pod="1"}', values: 0x40}
      # The cluster elects a leader every four minutes.
      - {series: 'consul_raft_state_leader{namespace="unstable", pod="0"}', values: 1+0.25x40}
      # One disk hangs, and one Raft log is stalled. In the healthy cluster, both happen only
      # briefly.
      - {series: 'convene_disk_wait_seconds{namespace="hangs", pod="0"}', values: 0+60x40}
      - {series: 'convene_log_stalled_seconds{namespace="hangs", pod="0"}', values: 0x40}
      - {series: 'convene_log_stalled_seconds{namespace="stalled", pod="0"}', values: 0+60x40}
      - {series: 'convene_disk_wait_seconds{namespace="well", pod="0"}', values: 1x40}
      - {series: 'convene_log_stalled_seconds{namespace="well", pod="0"}', values: 0x9 45 0x29}
      # Volumes of 10 GB with 9% free, 1 GB with 12% free, and 1 GB with 50% free. The size of the
      # last volume is unknown.
      - {series: 'convene_volume_free_bytes{namespace="fills", pod="0"}', values: 9e8x40}
      - {series: 'convene_volume_size_bytes{namespace="fills", pod="0"}', values: 1e10x40}
      - {series: 'convene_volume_free_bytes{namespace="small", pod="0"}', values: 1.2e8x40}
      - {series: 'convene_volume_size_bytes{namespace="small", pod="0"}', values: 1e9x40}
      - {series: 'convene_volume_free_bytes{namespace="well", pod="0"}', values: 5e8x40}
      - {series: 'convene_volume_size_bytes{namespace="well", pod="0"}', values: 1e9x40}
      - {series: 'convene_volume_free_bytes{namespace="well", pod="1"}', values: 0x40}
      - {series: 'convene_volume_size_bytes{namespace="well", pod="1"}', values: 0x40}
      # One certificate expires in ten days, the other in a year.
      - {series: 'consul_agent_tls_cert_expiry{namespace="expires", pod="0"}', values: 864000x40}
      - {series: 'consul_agent_tls_cert_expiry{namespace="expires", pod="1"}', values: 31536000x40}
      # Consul 2 reports certificate expiry for only two minutes per hour, and with more labels.
      - {series: 'consul_agent_tls_cert_expiry{namespace="expires-2", pod="0", node="consul-server-0"}', values: 864000x2 stale}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="ConsulNoLeader", namespace="waits"}', value: 1}
          - {labels: '{alertname="ConveneWaits", namespace="waits"}', value: 1}
          - {labels: '{alertname="ConveneWaits", namespace="stuck"}', value: 1}
          - {labels: '{alertname="ConveneNeedsOperator", namespace="stuck"}', value: 1}
          - {labels: '{alertname="ConveneUnprotected", namespace="unread"}', value: 1}
          - {labels: '{alertname="ConsulNoLeader", namespace="no-quorum"}', value: 1}
          - {labels: '{alertname="ConsulNoLeader", namespace="deleted"}', value: 1}
          - {labels: '{alertname="ConsulQuorumAtRisk", namespace="one-lost"}', value: 1}
          - {labels: '{alertname="ConsulServerUnhealthy", namespace="one-lost"}', value: 1}
          - {labels: '{alertname="ConsulServerUnhealthy", namespace="one-of-five"}', value: 1}
          - {labels: '{alertname="ConsulServerNotStoring", namespace="hangs"}', value: 1}
          - {labels: '{alertname="ConsulServerNotStoring", namespace="stalled"}', value: 1}
          - {labels: '{alertname="ConsulVolumeFills", namespace="fills"}', value: 1}
          - {labels: '{alertname="ConsulVolumeFills", namespace="small"}', value: 1}
          - {labels: '{alertname="ConsulLeaderUnstable", namespace="unstable"}', value: 1}
          - {labels: '{alertname="ConsulCertificateExpires", namespace="expires"}', value: 1}
          - {labels: '{alertname="ConsulCertificateExpires", namespace="expires-2"}', value: 1}
      # In these clusters no alert ever fires, not even during the rollout.
      - expr: count_over_time(ALERTS{alertstate="firing", namespace=~"well|alone|rollout"}[40m])
        eval_time: 40m
        exp_samples: []
  - interval: 1m
    input_series:
      # The PVCs of two running servers are deleted. The third server cannot read its PVC.
      - {series: 'convene_pvc_terminating{namespace="mistake", pod="0"}', values: 0x4 1x25}
      - {series: 'convene_pvc_terminating{namespace="mistake", pod="1"}', values: 0x4 1x25}
      - {series: 'convene_phase{namespace="mistake", pod="0", phase="running"}', values: 1x30}
      - {series: 'convene_phase{namespace="mistake", pod="1", phase="running"}', values: 1x30}
      - {series: 'convene_phase{namespace="mistake", pod="2", phase="running"}', values: 1x30}
      # One server of that cluster is stopping, which does not excuse the others.
      - {series: 'convene_phase{namespace="mistake", pod="3", phase="stopping"}', values: 1x30}
      # A planned replacement. One scrape falls between the deletions of the PVC and of the Pod, and
      # the shutdown takes 15 minutes.
      - {series: 'convene_pvc_terminating{namespace="planned", pod="0"}', values: 0x4 1x15 stale 0x8}
      - {series: 'convene_phase{namespace="planned", pod="0", phase="running"}', values: 1x5 stale _x15 1x8}
      - {series: 'convene_phase{namespace="planned", pod="0", phase="stopping"}', values: _x6 1x14 stale}
      - {series: 'convene_pvc_terminating{namespace="well", pod="0"}', values: 0x30}
    promql_expr_test:
      - expr: count by (namespace, pod) (count_over_time(ALERTS{alertstate="firing", alertname="ConsulPVCDeleted"}[30m]))
        eval_time: 30m
        exp_samples:
          - {labels: '{namespace="mistake", pod="0"}', value: 1}
          - {labels: '{namespace="mistake", pod="1"}', value: 1}
      # Another cluster's shutdown does not delay the alert.
      - expr: count(ALERTS{alertstate="firing", alertname="ConsulPVCDeleted"})
        eval_time: 7m
        exp_samples:
          - {labels: '{}', value: 2}
  # Prometheus finds no server at all.
  - interval: 1m
    input_series: []
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="ConsulMetricsMissing"}', value: 1}
  # Hourly backups. The metrics are the timestamps of the last start and the last success.
  - interval: 1m
    input_series:
      - {series: 'kube_cronjob_status_last_schedule_time{cronjob="consul-backup", namespace="well"}', values: 0x59 3600x59 7200x60}
      - {series: 'kube_cronjob_status_last_successful_time{cronjob="consul-backup", namespace="well"}', values: 20x60 3620x59 7220x59}
      - {series: 'kube_cronjob_status_last_schedule_time{cronjob="consul-backup", namespace="failed-once"}', values: 0x59 3600x59 7200x60}
      - {series: 'kube_cronjob_status_last_successful_time{cronjob="consul-backup", namespace="failed-once"}', values: 20x120 7220x59}
      - {series: 'kube_cronjob_status_last_schedule_time{cronjob="consul-backup", namespace="fails"}', values: 0x59 3600x59 7200x60}
      - {series: 'kube_cronjob_status_last_successful_time{cronjob="consul-backup", namespace="fails"}', values: 20x180}
      - {series: 'kube_cronjob_status_last_schedule_time{cronjob="consul-backup", namespace="never"}', values: 0x59 3600x59 7200x60}
      - {series: 'kube_cronjob_status_last_schedule_time{cronjob="other", namespace="other"}', values: 0x180}
    promql_expr_test:
      - expr: count by (namespace) (count_over_time(ALERTS{alertstate="firing", alertname="ConsulBackupOverdue"}[3h]))
        eval_time: 170m
        exp_samples:
          - {labels: '{namespace="fails"}', value: 1}
          - {labels: '{namespace="never"}', value: 1}
  # The clock starts at 0, so a CA's expiry is about the time that it has left.
  - interval: 1m
    input_series:
      # Five-year CAs with 91 days left, with 89 days left, and after the expiry.
      - {series: 'convene_ca_expiry_timestamp_seconds{namespace="well", pod="0"}', values: 7862400x10}
      - {series: 'convene_ca_lifetime_seconds{namespace="well", pod="0"}', values: 157680000x10}
      - {series: 'convene_ca_expiry_timestamp_seconds{namespace="expires", pod="0"}', values: 7689600x10}
      - {series: 'convene_ca_lifetime_seconds{namespace="expires", pod="0"}', values: 157680000x10}
      - {series: 'convene_ca_expiry_timestamp_seconds{namespace="expired", pod="0"}', values: 60x10}
      - {series: 'convene_ca_lifetime_seconds{namespace="expired", pod="0"}', values: 157680000x10}
      # 90-day CAs with 30 days left, when cert-manager renews them, and with 20 days left.
      - {series: 'convene_ca_expiry_timestamp_seconds{namespace="short", pod="0"}', values: 2592000x10}
      - {series: 'convene_ca_lifetime_seconds{namespace="short", pod="0"}', values: 7776000x10}
      - {series: 'convene_ca_expiry_timestamp_seconds{namespace="not-renewed", pod="0"}', values: 1728000x10}
      - {series: 'convene_ca_lifetime_seconds{namespace="not-renewed", pod="0"}', values: 7776000x10}
    promql_expr_test:
      - expr: count by (namespace) (ALERTS{alertstate="firing", alertname="ConsulCAExpires"})
        eval_time: 5m
        exp_samples:
          - {labels: '{namespace="expires"}', value: 1}
          - {labels: '{namespace="expired"}', value: 1}
          - {labels: '{namespace="not-renewed"}', value: 1}
  - interval: 1m
    input_series:
      # The issuer got a new key, which has signed one server's certificate.
      - {series: 'convene_certificate_untrusted{namespace="new-key", pod="0"}', values: 0x2 1x7}
      - {series: 'convene_certificate_untrusted{namespace="new-key", pod="1"}', values: 0x10}
      # A rotation that adds the new CA first, or servers whose roots are unknown.
      - {series: 'convene_certificate_untrusted{namespace="well", pod="0"}', values: 0x10}
      # The kubelet updates the certificate shortly before the CA file.
      - {series: 'convene_certificate_untrusted{namespace="updating", pod="0"}', values: 0x8 1 1}
    alert_rule_test:
      - alertname: ConsulCAExpires
        eval_time: 10m
        exp_alerts:
          - exp_labels: {namespace: new-key, severity: warning}
            exp_annotations:
              summary: The CA of Consul in new-key did not issue a server's certificate.
              runbook: docs/monitoring.md#consulcaexpires

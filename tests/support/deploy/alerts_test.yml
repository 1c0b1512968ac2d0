# Input for `promtool test rules`. Checks that each alert fires on time, not earlier, and once per cluster.
rule_files: [../../../deploy/prometheus/alerts.yml]
evaluation_interval: 1m
tests:
  - name: a cluster that is well
    interval: 1m
    input_series:
      - { series: 'up{job="flurm",instance="a"}', values: 1x60 }
      - { series: 'flurm_consensus_is_leader{instance="a"}', values: 1x60 }
      - { series: 'flurm_consensus_is_leader{instance="b"}', values: 0x60 }
      - { series: 'flurm_consensus_term{instance="a"}', values: 3x30 4x30 }
      - { series: 'flurm_nodes_down{instance="a"}', values: 0x57 1x2 }
      - { series: 'flurm_jobs_pending{instance="a"}', values: 9000x60 }
      - { series: 'flurm_jobs_pending{instance="b"}', values: 9000x60 }
      - { series: 'flurm_jobs_running{instance="a"}', values: 0x60 }
      - { series: 'flurm_jobs_ended_total{instance="a"}', values: 0+10x60 }
      - { series: 'flurm_jobs_completed_total{instance="a"}', values: 0+9x60 }
      - { series: 'flurm_jobs_failed_total{instance="a"}', values: 0+1x60 }
      - { series: 'flurm_certificate_expiry_seconds{instance="a"}', values: 90000000x60 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 59m, exp_samples: [] }

  - name: the only job of an hour fails
    interval: 1m
    input_series:
      - { series: 'flurm_jobs_completed_total{instance="a"}', values: 0x60 }
      - { series: 'flurm_jobs_failed_total{instance="a"}', values: 0x50 1x10 }
    alert_rule_test:
      - { alertname: FlurmJobFailureRate, eval_time: 59m, exp_alerts: [] }

  - name: a controller is replaced, and learns of all terms at once
    interval: 1m
    input_series:
      - { series: 'flurm_consensus_term{instance="a"}', values: 40x20 }
      - { series: 'flurm_consensus_term{instance="b"}', values: 0x10 40x10 }
    alert_rule_test:
      - { alertname: FlurmLeaderChanges, eval_time: 15m, exp_alerts: [] }

  - name: a controller is cut off, and cannot write its log
    interval: 1m
    input_series:
      - { series: 'flurm_consensus_is_leader{instance="a"}', values: 1x10 }
      - { series: 'flurm_consensus_is_behind{instance="a"}', values: 0x10 }
      - { series: 'flurm_consensus_is_behind{instance="b"}', values: 1x10 }
      - { series: 'flurm_storage_log_failing{instance="b"}', values: 1x10 }
      - { series: 'flurm_storage_snapshot_failing{instance="b"}', values: 0x10 }
      - { series: 'flurm_storage_checkpoint_failing{instance="b"}', values: 0x10 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", instance="b"})
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="FlurmControllerBehind"}', value: 1 }
          - { labels: '{alertname="FlurmStorageFailing"}', value: 1 }

  - name: no controller answers at all
    interval: 1m
    input_series:
      - { series: 'up{job="flurm",instance="a"}', values: 0x10 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="FlurmNoLeader"}', value: 1 }
          - { labels: '{alertname="FlurmControllerDown"}', value: 1 }

  - name: everything goes wrong
    interval: 1m
    input_series:
      - { series: 'flurm_consensus_is_leader{instance="a"}', values: 0x60 }
      - { series: 'flurm_consensus_term{instance="a"}', values: 0+1x60 }
      - { series: 'flurm_nodes_down{instance="a"}', values: 2x60 }
      - { series: 'flurm_nodes_down{instance="b"}', values: 2x60 }
      - { series: 'flurm_jobs_pending{instance="a"}', values: 10001x60 }
      - { series: 'flurm_jobs_pending{instance="b"}', values: 10001x60 }
      - { series: 'flurm_jobs_running{instance="a"}', values: 0x60 }
      - { series: 'flurm_jobs_completed_total{instance="a"}', values: 0+3x60 }
      - { series: 'flurm_jobs_failed_total{instance="a"}', values: 0+3x60 }
      - { series: 'flurm_protocol_refused_total{instance="a",kind="overloaded"}', values: 0+5x60 }
      - { series: 'flurm_storage_snapshot_failing{instance="a"}', values: 0x60 }
      - { series: 'flurm_storage_checkpoint_failing{instance="a"}', values: 1x60 }
      - { series: 'flurm_consensus_is_behind{instance="a"}', values: 1x60 }
      - { series: 'flurm_unseen_nodes{instance="a"}', values: 1x60 }
      - { series: 'flurm_unseen_nodes{instance="b"}', values: 1x60 }
      - { series: 'flurm_failing{instance="a"}', values: 1x60 }
      - { series: 'flurm_state_diverged{instance="a"}', values: 0x60 }
      - { series: 'flurm_state_disputed{instance="a"}', values: 1x60 }
      - { series: 'flurm_healthy{instance="a"}', values: 0x60 }
      - { series: 'flurm_certificate_expiry_seconds{instance="a"}', values: 86400x60 }
    alert_rule_test:
      - alertname: FlurmJobFailureRate
        eval_time: 59m
        exp_alerts:
          - { exp_labels: { severity: warning }, exp_annotations: { summary: 50% of the jobs that finished in the last 15 minutes failed } }
      - alertname: FlurmJobBacklog
        eval_time: 59m
        exp_alerts:
          - { exp_labels: { severity: warning }, exp_annotations: { summary: "High job backlog: 10001 pending jobs" } }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 59m
        exp_samples:
          - { labels: '{alertname="FlurmNoLeader"}', value: 1 }
          - { labels: '{alertname="FlurmLeaderChanges"}', value: 1 }
          - { labels: '{alertname="FlurmNodeDown"}', value: 1 }
          - { labels: '{alertname="FlurmNodesUnseen"}', value: 1 }
          - { labels: '{alertname="FlurmJobBacklog"}', value: 1 }
          - { labels: '{alertname="FlurmQueueStalled"}', value: 1 }
          - { labels: '{alertname="FlurmJobFailureRate"}', value: 1 }
          - { labels: '{alertname="FlurmOverloaded"}', value: 1 }
          - { labels: '{alertname="FlurmStorageFailing"}', value: 1 }
          - { labels: '{alertname="FlurmUnhealthy"}', value: 1 }
          - { labels: '{alertname="FlurmWorkFailing"}', value: 1 }
          - { labels: '{alertname="FlurmStateDiverged"}', value: 1 }
          - { labels: '{alertname="FlurmCertificateExpires"}', value: 1 }

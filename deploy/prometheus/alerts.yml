# Every controller reports gauges for the whole cluster, so the rules aggregate gauges with `max`. Only the leader
# counts events, so the rules aggregate rates with `sum`. To monitor several clusters, add `by (YOUR_CLUSTER_LABEL)`.
groups:
  - name: flurm
    rules:
      - alert: FlurmNoLeader
        expr: (sum(flurm_consensus_is_leader) or vector(0)) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No FLURM leader elected
          description: Jobs cannot be submitted or started, but running jobs continue. Run `flurm cluster status` on each controller.

      - alert: FlurmControllerDown
        expr: up{job="flurm"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Prometheus cannot reach FLURM controller {{ $labels.instance }}

      # This alert is suppressed while there is no leader, because FlurmNoLeader covers that case.
      - alert: FlurmControllerBehind
        expr: flurm_consensus_is_behind == 1 and on () sum(flurm_consensus_is_leader) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: FLURM controller {{ $labels.instance }} is running but is not replicating from the leader
          description: The controller cannot reach the leader, cannot write to disk, or is not yet a cluster member. Run `flurm status` on it and check its log.

      # Use the highest Raft term in the cluster, because a new controller's term jumps from 0 when it joins.
      - alert: FlurmLeaderChanges
        expr: delta(max(flurm_consensus_term)[15m:1m]) > 10
        labels: { severity: warning }
        annotations:
          summary: FLURM controllers held more than 10 leader elections in 15 minutes
          description: Check the controllers for slow disks and network problems, or raise raft_election_timeout.

      - alert: FlurmNodeDown
        expr: max(flurm_nodes_down) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} FLURM nodes are down"

      - alert: FlurmNodesUnseen
        expr: max(flurm_unseen_nodes) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Some FLURM nodes are hidden from Prometheus, so no alert fires if they go down
          description: Prometheus has no FLURM operator token, or its token has expired. See `authorization` in prometheus.yml.

      - alert: FlurmJobBacklog
        expr: max(flurm_jobs_pending) > 10000
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "High job backlog: {{ $value }} pending jobs"

      - alert: FlurmQueueStalled
        expr: max(flurm_jobs_pending) > 0 and max(flurm_jobs_running) == 0 unless sum(rate(flurm_jobs_ended_total[5m])) > 0
        for: 30m
        labels: { severity: info }
        annotations:
          summary: "{{ $value }} jobs are pending, but no job is running"
          description: The pending jobs may be held. Run `flurm why JOB` to see why a job has not started.

      # Require at least ten failures, so that a single failed job on a quiet cluster does not raise the alert.
      - alert: FlurmJobFailureRate
        expr: |
          sum(increase(flurm_jobs_failed_total[15m]))
            / (sum(increase(flurm_jobs_failed_total[15m])) + sum(increase(flurm_jobs_completed_total[15m]))) > 0.25
          and sum(increase(flurm_jobs_failed_total[15m])) >= 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the jobs that finished in the last 15 minutes failed"

      - alert: FlurmOverloaded
        expr: rate(flurm_protocol_refused_total{kind="overloaded"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "FLURM controller {{ $labels.instance }} is overloaded and is rejecting requests"

      - alert: FlurmStateDiverged
        expr: flurm_state_diverged + flurm_state_disputed > 0 or increase(flurm_state_repairs_total[15m]) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The replicated state of controller {{ $labels.instance }} differs from that of other controllers, or was just repaired"
          description: Run `flurm status` on the controller, and see "Diverged controllers" in docs/administration/high-availability.md.

      - alert: FlurmStorageFailing
        expr: flurm_storage_log_failing > 0 or flurm_storage_snapshot_failing + flurm_storage_checkpoint_failing > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "FLURM controller {{ $labels.instance }} cannot write its Raft log, snapshots or checkpoints"
          description: The disk may be full. Run `flurm status` on the controller to see the error.

      - alert: FlurmUnhealthy
        expr: flurm_healthy == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: FLURM controller {{ $labels.instance }} is unhealthy
          description: Run `flurm status` on the controller to see the reason.

      - alert: FlurmWorkFailing
        expr: flurm_failing > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Accounting, a plugin or another background task is failing on FLURM controller {{ $labels.instance }}
          description: Run `flurm status` on the controller to see the failing task and its error.

      - alert: FlurmCertificateExpires
        expr: flurm_certificate_expiry_seconds - time() < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: The TLS certificate of FLURM controller {{ $labels.instance }} expires within 30 days

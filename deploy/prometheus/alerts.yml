# Every controller reports the whole cluster, so its gauges are taken by `max`. Events are counted by the one that led
# when they happened, so their rates are taken by `sum`. One cluster to a Prometheus, or add your label `by (...)`.
groups:
  - name: flurm
    rules:
      - alert: FlurmNoLeader
        expr: (sum(flurm_consensus_is_leader) or vector(0)) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No FLURM leader elected
          description: Nothing is accepted or started; running jobs go on. Ask each controller `flurm cluster status`.

      - alert: FlurmControllerDown
        expr: up{job="flurm"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Controller {{ $labels.instance }} does not answer

      # Without a leader all are behind, and FlurmNoLeader says so.
      - alert: FlurmControllerBehind
        expr: flurm_consensus_is_behind == 1 and on () sum(flurm_consensus_is_leader) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Controller {{ $labels.instance }} answers, but does not follow the leader
          description: It is cut off, cannot write, or waits to be added. `flurm status` there and its log say which.

      # The cluster's term: that of a new controller leaps from 0.
      - alert: FlurmLeaderChanges
        expr: delta(max(flurm_consensus_term)[15m:1m]) > 10
        labels: { severity: warning }
        annotations:
          summary: The controllers elect again and again
          description: Look at their disks and their network, or raise raft_election_timeout.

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
          summary: Some nodes are hidden from Prometheus, so nobody is told when they go down
          description: It needs an operator's token, or its token has ended. See `authorization` in prometheus.yml.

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
          summary: "{{ $value }} jobs wait, and none runs"
          description: They may be held. `flurm why JOB` says what one waits for.

      # Of at least ten: one failed job on a quiet cluster is no news.
      - alert: FlurmJobFailureRate
        expr: |
          sum(increase(flurm_jobs_failed_total[15m]))
            / (sum(increase(flurm_jobs_failed_total[15m])) + sum(increase(flurm_jobs_completed_total[15m]))) > 0.25
          and sum(increase(flurm_jobs_failed_total[15m])) >= 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the jobs fail"

      - alert: FlurmOverloaded
        expr: rate(flurm_protocol_refused_total{kind="overloaded"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} turns requests away"

      - alert: FlurmStateDiverged
        expr: flurm_state_diverged + flurm_state_disputed > 0 or increase(flurm_state_repairs_total[15m]) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The state of {{ $labels.instance }} differs from that of other controllers, or was just repaired"
          description: Run `flurm status` there, and see "Diverged controllers" in the manual.

      - alert: FlurmStorageFailing
        expr: flurm_storage_log_failing > 0 or flurm_storage_snapshot_failing + flurm_storage_checkpoint_failing > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write its log, snapshots or checkpoints"
          description: Is its disk full? `flurm status` there says why.

      - alert: FlurmWorkFailing
        expr: flurm_failing > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Accounting, a plugin or other work fails on {{ $labels.instance }}
          description: "`flurm status` there says which, and why."

      - alert: FlurmCertificateExpires
        expr: flurm_certificate_expiry_seconds - time() < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: The certificate of {{ $labels.instance }} ends within 30 days

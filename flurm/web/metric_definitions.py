"""The name, type, labels and help text of every metric. Run `make reference` after editing this file."""

from typing import Literal, NamedTuple


class MetricDefinition(NamedTuple):
    """The type, name, help text and label names of a Prometheus metric.

    A counter is exported with the suffix `_total`, and also without it if `has_alias` is set.
    """

    type: Literal["counter", "gauge", "histogram"]
    name: str
    help: str
    labels: tuple[str, ...]
    has_alias: bool = False


def _gauge(name: str, text: str, *labels: str) -> MetricDefinition:
    """Define a Prometheus gauge with the help `text` and these label names."""
    return MetricDefinition("gauge", name, text, labels)


def _counter(name: str, text: str, *labels: str, has_alias: bool = False) -> MetricDefinition:
    """Define a Prometheus counter with the help `text`; `has_alias` adds a copy without `_total`."""
    return MetricDefinition("counter", name, text, labels, has_alias)


_GPU_LABELS = ("node", "gpu", "model")
SECTIONS = {
    "Jobs": (
        _gauge("flurm_jobs_running", "Number of running jobs"),
        _gauge("flurm_jobs_pending", "Number of pending jobs"),
        _gauge("flurm_partition_jobs", "Number of pending or running jobs in each partition", "partition", "state"),
        _counter("flurm_jobs", "Number of jobs submitted"),
        _counter("flurm_jobs_completed", "Number of jobs that completed successfully", has_alias=True),
        _counter(
            "flurm_jobs_failed",
            "Number of jobs that ended as FAILED, TIMEOUT, NODE_FAIL, OUT_OF_MEMORY, BOOT_FAIL or DEADLINE",
            has_alias=True,
        ),
        _counter("flurm_jobs_ended", "Number of jobs that ended, by final state", "state"),
        MetricDefinition("histogram", "flurm_scheduler_cycle_ms", "Duration of scheduling cycles in milliseconds", ()),
    ),
    "Nodes and resources": (
        _gauge("flurm_nodes_total", "Number of compute nodes"),
        _gauge("flurm_nodes_idle", "Number of nodes that are not down and have no jobs"),
        _gauge("flurm_nodes_allocated", "Number of nodes that are up and have at least one job"),
        _gauge(
            "flurm_nodes_down", "Number of nodes that are down or unreachable, excluding idle nodes in power saving"
        ),
        _gauge(
            "flurm_nodes_drained", "Number of nodes that accept no new jobs because they have the DRAIN or FAIL flag"
        ),
        _gauge("flurm_nodes_avoided", "Number of nodes that some user's jobs avoid because they keep failing there"),
        _gauge("flurm_nodes_quarantined", "Number of nodes that quarantine keeps drained"),
        _gauge("flurm_nodes_quarantine_limit", "Number of nodes that quarantine may drain at once; 0 if it is off"),
        _gauge("flurm_unseen_nodes", "1 if the metrics omit nodes that the requesting user may not see, otherwise 0"),
        _gauge("flurm_usable_cpus", "Total CPUs that jobs can use on nodes that are up"),
        _gauge("flurm_allocated_cpus", "CPUs allocated to jobs on nodes that are up"),
        _gauge("flurm_usable_memory_bytes", "Total memory that jobs can use on nodes that are up"),
        _gauge("flurm_allocated_memory_bytes", "Memory allocated to jobs on nodes that are up"),
        _gauge("flurm_usable_gpus", "Total GPUs that jobs can use on nodes that are up"),
        _gauge("flurm_allocated_gpus", "GPUs allocated to jobs on nodes that are up"),
    ),
    "GPUs (only the leader exports these)": (
        _gauge("flurm_gpus", "Number of GPUs that are allocated, occupied, unavailable or free", "model", "state"),
        _gauge("flurm_user_gpus", "GPUs that each user's jobs hold, with parts as fractions", "user"),
        _gauge("flurm_gpu_utilization_ratio", "Measured utilization of each GPU, from 0 to 1", *_GPU_LABELS),
        _gauge("flurm_gpu_memory_used_bytes", "Memory in use on each GPU", *_GPU_LABELS),
        _gauge("flurm_gpu_memory_total_bytes", "Memory of each GPU", *_GPU_LABELS),
        _gauge("flurm_gpu_idle_seconds", "Time for which each allocated GPU has been at 0% utilization", *_GPU_LABELS),
    ),
    "Controller health": (
        _gauge("flurm_build_info", "Always 1; the label holds the FLURM version", "version"),
        _gauge("flurm_healthy", "1 if the last health check found the controller healthy, otherwise 0"),
        _gauge("flurm_ready", "1 if the last health check found the controller able to serve clients, otherwise 0"),
        _gauge("flurm_launches_failing", "1 if every recent job launch failed, otherwise 0"),
        _gauge("flurm_stuck_actors", "Number of actors that make no progress; `flurm status` lists them"),
        _counter("flurm_watchdog_actions", "Number of actions taken against stuck actors", "action"),
        _gauge("flurm_failing", "Number of controller tasks that fail repeatedly; `flurm status` lists them"),
        _gauge("flurm_certificate_expiry_seconds", "Unix time at which this controller's TLS certificate expires"),
        _gauge("flurm_accounting_store_failing", "1 if this controller's accounting database is unusable, otherwise 0"),
        _counter("flurm_accounting_forwarded_queries", "Number of accounting queries forwarded to another controller"),
        _counter("flurm_spans_exported", "Number of trace spans that the OpenTelemetry collector accepted"),
        _counter("flurm_spans_dropped", "Number of trace spans discarded without being exported"),
        _counter("flurm_webhook_delivered", "Number of events that a webhook accepted", "webhook"),
        _counter("flurm_webhook_failures", "Number of failed attempts to deliver an event to a webhook", "webhook"),
        _counter("flurm_webhook_dropped", "Number of events discarded without being delivered", "webhook"),
        _gauge("flurm_webhook_queued", "Number of events that await delivery to a webhook", "webhook"),
    ),
    "Requests and connections": (
        _counter("flurm_protocol_requests", "Number of Slurm RPCs received, by message type", "type", has_alias=True),
        _counter("flurm_protocol_refused", "Number of Slurm RPCs rejected, by cause", "kind"),
        _gauge("flurm_connections_waiting", "Number of open connections that have not yet sent a complete request"),
        _counter("flurm_connections_dropped", "Number of connections closed before a complete request arrived", "kind"),
        _gauge("flurm_request_memory_bytes", "Memory that currently buffers incoming requests"),
        _gauge("flurm_request_memory_peak_bytes", "Peak memory used to buffer incoming requests"),
        _gauge("flurm_request_memory_limit_bytes", "Limit on the memory that buffers incoming requests"),
        _gauge("flurm_requests_inside", "Number of requests that the controller has admitted and not yet answered"),
        _gauge("flurm_requests_inside_limit", "Maximum number of requests that the controller admits at once"),
        _gauge("flurm_munge_served", "1 if this controller serves the MUNGE socket in place of munged, otherwise 0"),
        _counter("flurm_munge_requests", "Number of requests answered on the MUNGE socket", "type", "result"),
        _counter("flurm_munge_dropped", "Number of connections to the MUNGE socket closed without a reply", "kind"),
    ),
    "Raft and replication": (
        _gauge("flurm_consensus_term", "Current Raft term"),
        _counter("flurm_consensus_commits", "Number of committed Raft log entries", has_alias=True),
        _gauge("flurm_consensus_is_leader", "1 if this controller is the Raft leader, otherwise 0"),
        _gauge("flurm_consensus_is_behind", "1 if this controller may lack committed Raft log entries, otherwise 0"),
        _gauge(
            "flurm_consensus_longest_silence_seconds", "Longest gap between two messages received from the Raft leader"
        ),
        _gauge("flurm_consensus_timeout_factor", "Factor by which delays have extended the Raft election timeout"),
        _gauge(
            "flurm_state_diverged",
            "1 if this controller's cluster state differs from that of the majority, otherwise 0",
        ),
        _gauge(
            "flurm_state_disputed", "1 if the controllers' cluster states differ and no majority agrees, otherwise 0"
        ),
        _gauge(
            "flurm_state_compared_index", "Raft log index at which the controllers last compared their cluster states"
        ),
        _counter("flurm_state_repairs", "Number of times this controller replaced its cluster state after it diverged"),
    ),
    "Storage": (
        _counter("flurm_storage_syncs", "Number of batches written to the Raft log and synced to disk"),
        _counter("flurm_storage_entries", "Number of entries written to the Raft log"),
        _gauge("flurm_storage_log_failing", "1 if the latest write to the Raft log failed, otherwise 0"),
        _counter("flurm_storage_snapshots", "Number of snapshots written since the controller started"),
        _gauge("flurm_storage_snapshot_seconds", "Time taken to write the latest snapshot"),
        _counter("flurm_storage_snapshot_failures", "Number of failed attempts to write a snapshot"),
        _gauge("flurm_storage_snapshot_failing", "1 if the latest attempt to write a snapshot failed, otherwise 0"),
        _counter("flurm_storage_checkpoints", "Number of checkpoints written since the controller started"),
        _gauge("flurm_storage_checkpoint_seconds", "Time taken to write the latest checkpoint"),
        _counter("flurm_storage_checkpoint_failures", "Number of failed attempts to write a checkpoint"),
        _gauge("flurm_storage_checkpoint_failing", "1 if the latest attempt to write a checkpoint failed, otherwise 0"),
    ),
    "Actors (the controller's internal processes)": (
        _counter("flurm_process_restarts", "Number of times each actor was restarted by its supervisor", "process"),
        _gauge("flurm_process_mailbox", "Number of messages waiting in each actor's mailbox", "process"),
        _counter("flurm_process_messages", "Number of messages that each actor has handled", "process"),
        _counter(
            "flurm_process_coalesced", "Number of messages merged with another one in each actor's mailbox", "process"
        ),
        _counter("flurm_process_overloads", "Number of times each actor's mailbox exceeded its size limit", "process"),
        _gauge("flurm_process_overloaded", "Nonzero while the actor's mailbox exceeds its size limit", "process"),
        _counter(
            "flurm_dispatcher_overruns",
            "Number of times a slow actor forced the other actors to move to another thread",
        ),
    ),
}
DEFINITIONS = {metric.name: metric for section in SECTIONS.values() for metric in section}

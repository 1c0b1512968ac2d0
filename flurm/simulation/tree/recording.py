"""Command-by-command traces of job state, in the format that `specs.job_traces` reads.

Controllers apply log entries in batches, which hides the intermediate states. The recorder therefore captures entries
as they are written to disk, and replays them one at a time once the first controller shows that they are committed. The
replayed state must equal that controller's state. Each record also lists the jobs that are running on the nodes at that
moment.
"""

import os
from collections.abc import Callable, Iterable
from typing import Any

from flurm.core import commands, versions
from flurm.core.apply import apply
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.raft.machine_versions import decode
from flurm.raft.records import Entry, EntryKind


class JobTraceRecorder:
    """Traces each job or node change in a cluster simulation, for checking against the TLA+ model.

    Each change is passed to `write` as a dictionary of plain values.
    """

    def __init__(self, write: Callable[[dict[str, Any]], object]) -> None:
        """Start tracing job and node changes from an empty cluster. `write` receives each record."""
        self._write = write
        self._logs: dict[str, dict[int, Entry]] = {}
        self._cluster = Cluster()
        self._index = 0
        self._jobs: dict[int, dict[str, Any]] = {}
        self._nodes: dict[str, dict[str, Any]] = {}
        self._running: list[tuple[int, int, str]] = []

    def record_start(self, world: Any) -> None:
        """Write the trace header with the node names and the seed."""
        self._write({"nodes": list(world.nodes), "seed": world.plan.seed})

    def record_append(self, controller: str, entries: Iterable[Entry]) -> None:
        """Remember the Raft log entries that a controller writes, replacing any at the same indexes."""
        self._logs.setdefault(controller, {}).update((entry.index, entry) for entry in entries)

    def record_applied(self, world: Any, controller: str, index: int, cluster: Cluster) -> str | None:
        """Replay and record the log up to `index`, which `controller` is the first to have applied.

        Return an error message if the replayed state differs from `cluster`, or None if it matches.
        """
        for entry_index in range(self._index + 1, index + 1):
            entry = self._logs[controller][entry_index]
            self._index = entry_index
            if entry.kind is EntryKind.COMMAND:
                command = commands.decode(entry.payload)
                self._cluster = apply(self._cluster, command).cluster
                self._record_step(world, str(command.__struct_config__.tag))
            elif entry.kind is EntryKind.MACHINE_VERSION:
                self._cluster = versions.switch_version(self._cluster, decode(entry.payload))
        if self._cluster.version == cluster.version and self._cluster.jobs == cluster.jobs:
            return None
        return f"the state of {controller} at entry {index} differs from a replay of its log"

    def record_launch(self, world: Any) -> None:
        """Record that a node has started a job."""
        self._record_step(world, "launch")

    def _record_step(self, world: Any, action: str) -> None:
        """Write a trace record if a job, a node or the set of running jobs has changed."""
        jobs = _merge_changes(
            self._jobs, {job.id: _summarize_job(job, self._cluster) for job in self._cluster.jobs.values()}
        )
        nodes = _merge_changes(self._nodes, {node.name: _summarize_node(node) for node in self._cluster.nodes.values()})
        running = [(*key, node.name) for node in world.nodes.values() for j in node.jobs.values() for key in j.running]
        if jobs or nodes or running != self._running:
            self._running = running
            at_s = round(world.scheduler.now_s, 3)
            step = {"action": action, "step": self._index, "at_s": at_s, "jobs": jobs, "nodes": nodes}
            self._write({**step, "running": running})


def _merge_changes(previous: dict[Any, Any], current: dict[Any, Any]) -> dict[str, Any]:
    """Update `previous` from `current`, and return the changed items with string keys."""
    changed = {key: value for key, value in current.items() if previous.get(key) != value}
    previous.update(changed)
    return {str(key): value for key, value in changed.items()}


def _summarize_job(job: Job, cluster: Cluster) -> dict[str, Any]:
    """Return a job's state, nodes, launch phase, restarts, hold and exit for a TLA+ trace record."""
    # A job that only waits for word from a lost node keeps the record of its allocation, but holds no resources.
    is_released = job.state is JobState.PENDING and not job.completing and bool(job.lost_nodes)
    allocated = [] if job.allocation is None or is_released else cluster.names_in(job.allocation.node_mask)
    return {
        "state": job.state.name,
        "completing": cluster.names_in(job.completing),
        "alloc": allocated,
        "host": job.batch_host if allocated else None,
        "launch": job.launch,
        "restarts": job.restarts,
        "held": job.priority == 0,
        "exit": _classify_exit(job),
    }


def _classify_exit(job: Job) -> str | None:
    """Classify the batch script's exit as "zero", "one" (any failure code) or "signal".

    Return None if it is unknown. A status of 0 counts as an exit only if the job is COMPLETED.
    """
    if job.exit_status == 0:
        return "zero" if job.state is JobState.COMPLETED else None
    return "signal" if os.WIFSIGNALED(job.exit_status) else "one"


def _summarize_node(node: Node) -> dict[str, Any]:
    """Return whether a node is up, and the jobs allocated to it, for a TLA+ trace record."""
    is_up = node.state not in (NodeState.DOWN, NodeState.UNKNOWN) and not node.lost
    return {"up": is_up, "used": list(node.jobs)}

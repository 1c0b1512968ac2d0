"""Probes that decide whether a dead node made a job fail.

When a node dies, the job's other ranks usually give up long before heartbeats show it. A failed job with several nodes
therefore stays RUNNING, with `Job.unconfirmed_cause` set, until the leader has pinged its other nodes and logged the
result as `NodesProbed`. The leader also probes the nodes that keep a retry in COMPLETING, and those of a script that
succeeded although its last step may have failed (`flurm.core.steps.last_step`).

A few seconds of silence are enough to blame the node for a job that has already failed, but not to kill its other jobs.
A silent node is only marked as not responding and released from this job. Heartbeats decide whether it goes DOWN, and
`flurm.core.fencing` when the job may start again.
"""

import msgspec

from flurm.core.commands import NodesMissing, NodesProbed
from flurm.core.effects import Effect, ScheduleSoon
from flurm.core.jobs import hetjob, lifecycle
from flurm.core.nodes import registration
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.jobs import Job
from flurm.core.steps import last_step

PINGS, PING_INTERVAL_S = 5, 1.0
"""A node is silent if this many pings fail. They overlap, and each has the usual RPC timeouts."""


class Probe(msgspec.Struct, eq=False):
    """The leader's tally of the pings to the nodes of one run."""

    job_id: int
    run: int
    misses: dict[str, int]
    """The number of failed pings of each node that has answered none."""
    rounds: int = 0

    def record(self, name: str, is_answered: bool) -> None:
        """Count the result of one ping."""
        if is_answered:
            self.misses.pop(name, None)
        elif name in self.misses:
            self.misses[name] += 1

    @property
    def is_decided(self) -> bool:
        """Whether every node has either answered or missed all its pings."""
        return all(count >= PINGS for count in self.misses.values())

    def verdict(self, cluster: Cluster, now_s: int) -> NodesProbed:
        """Return the command that logs the silent nodes, and those that have booted since the run started."""
        job = cluster.jobs[self.job_id]
        names = nodes_to_probe(cluster, job) if job.unconfirmed_cause else ()
        daemons = ((name, cluster.nodes[name].facts) for name in names)
        rebooted = (name for name, facts in daemons if facts and min(facts.boot_s, facts.daemon_start_s) > job.start_s)
        return NodesProbed(self.job_id, self.run, tuple(self.misses), tuple(rebooted), now_s=now_s)


def probed_run(job: Job | None) -> int | None:
    """Return the number of the job's run for which a probe would have an effect, if there is one."""
    if job is None:
        return None
    if job.unconfirmed_cause is not None:
        return job.restarts
    return job.restarts - 1 if job.retries_used and job.completing and job.state is JobState.PENDING else None


def nodes_to_probe(cluster: Cluster, job: Job) -> list[str]:
    """Return the nodes that a probe pings. The batch host of a failed job has just reported, so it is alive."""
    if job.unconfirmed_cause is None:
        return cluster.names_in(job.completing)
    running = (component for component in cluster.components_of(job) if not component.state.is_finished)
    return sorted({name for component in running for name in component.node_names if name != job.batch_host})


def handle_probed(cluster: Cluster, command: NodesProbed) -> Outcome:
    """End a failed run as a node failure or as its batch host reported, and stop waiting for silent nodes."""
    job, now_s = cluster.jobs.get(command.job_id), command.now_s
    if job is None or probed_run(job) != command.run:
        return Outcome(cluster)
    suspects = {*command.silent, *command.rebooted}
    if job.unconfirmed_cause is RunCause.COMPLETED:
        suspects &= last_step.failed_nodes(cluster, job)
    failed = tuple(name for name in nodes_to_probe(cluster, job) if name in suspects)
    effects: tuple[Effect, ...] = ()
    if job.unconfirmed_cause is not None:
        if not failed:
            return lifecycle.end_run(cluster, job, job.unconfirmed_cause, now_s)
        outcome = registration.requeue_or_fail(cluster, job, failed, now_s)
        cluster, _, effects = hetjob.propagate_changes(outcome, now_s)
    silent = tuple(sorted(set(failed).intersection(command.silent)))
    cluster = registration.handle_not_responding(cluster, NodesMissing(silent, now_s=now_s)).cluster
    for component in cluster.components_of(cluster.jobs[job.id]):
        for name in cluster.names_in(component.completing & cluster.mask_of(silent)):
            cluster = registration.release_dead_node(
                cluster, cluster.jobs[component.id], cluster.nodes[name], now_s
            ).cluster
    return Outcome(cluster.with_(jobs_changed_s=now_s), effects=(*effects, ScheduleSoon()))

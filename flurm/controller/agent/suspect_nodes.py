"""Detects nodes that are only partly working.

A node is healthy if the daemon at its address is the same one that registers under its name. Three checks cover the
ways in which this fails:

Missing registrations. A ping response only shows that some daemon is listening. It may belong to another node, be
unable to reach the controller, or hang on its spool directory. None of these registers on request, so a flurmd is asked
on every heartbeat until it does, and gets no new jobs after a few heartbeats. The node is not set DOWN, because its
jobs may be fine and the controller merely slow.

Unverified registrations. A registration only shows that some daemon uses the node's name. It is unverified if the
daemon sent it because no controller contacts it, or if a new daemon reports unprompted that it lacks the node's jobs.
It must not keep an unreachable node up or end another daemon's jobs, so the controller queries the node's address
instead.

Lost launches. A launch that gets no response while heartbeats succeed is retried for as long as an unresponsive node
would be given. If the node then registers without the job, the job is requeued. Only another launch can show that the
node has recovered, so it is quarantined for a while and then tried again. A new daemon or an administrator can end the
quarantine early.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from flurm.config.records import Config
from flurm.config.select_types import select_type_warning
from flurm.controller.agent.tasks import AgentTask, TaskKind, TaskResult, is_task_needed
from flurm.core.commands import LaunchDone, NodesMissing, RegisterNode, UpdateNode
from flurm.core.effects import Done, Rejected
from flurm.core.nodes.updates import update
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Refusal
from flurm.core.records.nodes import Node
from flurm.core.records.steps import NO_STEPS
from flurm.core.select.node_names import known_nodes

__all__ = ["REGISTRATION_TIMEOUT_BEATS", "SuspectNodes", "backdate_for_recent_launches", "select_plugin_warning"]

REGISTRATION_TIMEOUT_BEATS = 3
QUARANTINE_BEATS = 60
_LOST_LAUNCH_HINT = (
    "the network may be dropping large packets (check the MTU), or user lookups on the node may be hanging"
)
_OFFLINE_FLAGS = NodeFlag.POWERED_DOWN | NodeFlag.POWERING_DOWN | NodeFlag.REBOOT_ISSUED


class SuspectNodes(msgspec.Struct):
    """The leader's record of nodes that are partly reachable or whose daemon's identity is in doubt."""

    awaiting_registration: dict[str, int] = msgspec.field(default_factory=dict)
    """The number of heartbeats since a registration was requested, by node."""
    unverified: dict[str, RegisterNode] = msgspec.field(default_factory=dict)
    """The registration that is being verified, by node."""
    lost_launches: dict[str, dict[tuple[int, int], int]] = msgspec.field(default_factory=dict)
    """For each node and (job ID, restart count) with an unanswered launch, the successful heartbeats since."""
    quarantined: dict[str, int] = msgspec.field(default_factory=dict)
    """The number of heartbeats until the quarantine ends, by node."""
    too_large: dict[str, set[int]] = msgspec.field(default_factory=dict)
    """The jobs whose launch was too large to deliver, by node."""

    def needs_verification(self, command: RegisterNode, node: Node) -> bool:
        """Return whether a registration may be from a daemon other than the one at the node's address."""
        if node.state is NodeState.FUTURE:  # It is never pinged, which must not bring it back into service.
            return command.no_controller_contact and not command.startup
        if not _is_awake_flurmd(node):
            return False
        is_unsolicited = command.startup or node.name not in self.awaiting_registration
        if _is_from_other_address(command, node):
            return (command.no_controller_contact or is_unsolicited) and _may_be_former_instance(command, node)
        return command.no_controller_contact or (is_unsolicited and _is_new_and_lacks_jobs(command, node))

    def may_have_orphan_jobs(self, command: RegisterNode, node: Node) -> bool:
        """Return whether an unverified registration reports jobs from a daemon that is not the node's known one.

        Such jobs run on a host that used to be the node. They were declared lost and no RPC reaches them, so the reply
        to that daemon waits for the verification and instructs it to end them.
        """
        return command.no_controller_contact and bool(command.jobs) and _is_new_daemon(command, node)

    def reply_to_unverified(self, other: RegisterNode, command: RegisterNode, cluster: Cluster) -> Done | Rejected:
        """Return the reply to the unverified registration `other`, given the accepted registration `command`.

        It is a rejection if `other` is not from the node's daemon. Its text lists the jobs whose steps must keep
        running on that host.
        """
        node = cluster.nodes[command.name]
        if (
            node.name not in self.awaiting_registration
            or _is_new_daemon(command, node)
            or not _is_new_daemon(other, node)
        ):
            return Done()
        running_steps = {
            (job_id, step.id)
            for job_id in node.jobs
            if cluster.jobs[job_id].state in (JobState.RUNNING, JobState.SUSPENDED)
            for step in cluster.steps.get(job_id, NO_STEPS).running
            if any(share.node == node.name for share in step.shares)
        }
        # Spare a running step that the node's own daemon lacks: srun may have started it at the old address.
        spared = sorted({job_id for job_id, _ in running_steps.intersection(other.steps).difference(command.steps)})
        return Rejected(Refusal.DUPLICATE_JOB_ID, ",".join(map(str, spared)) or None)

    def start_verification(self, command: RegisterNode) -> None:
        """Record an unverified registration while the daemon at the node's address is asked to register."""
        self.awaiting_registration.setdefault(command.name, 0)
        self.unverified[command.name] = command

    def replacement_registration(self, result: TaskResult, node: Node) -> RegisterNode | None:
        """Return a new cloud instance's pending registration if `result` shows that the old one is gone, or None."""
        other = self.unverified.get(node.name)
        # Jobs outlive a stopped or hung daemon, so the host itself must be gone. A daemon that responds but never
        # registers also counts, because addresses are reused.
        is_gone = self.is_overdue(node.name) if result.reached else not result.is_host_up
        if other is None or not is_gone or result.task.kind not in (TaskKind.PING, TaskKind.REGISTER):
            return None
        return (
            other
            if (other.startup or node.flags & NodeFlag.NO_RESPOND) and _is_from_other_address(other, node)
            else None
        )

    def on_registration(self, command: RegisterNode, node: Node) -> str | None:
        """Record an accepted registration, and return a warning for the administrator or None."""
        self.awaiting_registration.pop(node.name, None)
        if _is_flurmd_startup(command) or _is_new_daemon(command, node):
            self.quarantined.pop(node.name, None)
        other = self.unverified.pop(node.name, command)
        if other.facts.daemon_start_s == command.facts.daemon_start_s or command.startup:
            return _slurmd_takeover_warning(command, node)
        sender = other.reached_at[0] if other.reached_at else other.sender
        location = f" at {sender}" if sender else ""
        return (
            f"a second daemon{location} is registering under this node name, which the daemon at "
            f"{_format_address(node)} "
            "already uses"
        )

    def release_quarantine(self, command: UpdateNode, cluster: Cluster) -> list[str]:
        """End the quarantine of the nodes that an update returns to service, and return their names."""
        if not self.quarantined or command.state not in ("idle", "resume", "undrain"):
            return []
        names = [name for name in known_nodes(cluster, command.names) or () if name in self.quarantined]
        updates = (msgspec.structs.replace(command, names=name, changes={}) for name in dict.fromkeys(names))
        released = [
            node_update.names for node_update in updates if not isinstance(update(cluster, node_update).reply, Rejected)
        ]
        for name in released:
            del self.quarantined[name]
        return released

    def expired_launches(self, name: str, cluster: Cluster, beats: int) -> list[tuple[int, int]]:
        """Return (job ID, restart count) of a node's batch launches unanswered for at least `beats` heartbeats."""
        return [
            (job_id, restarts)
            for (job_id, restarts), count in self.lost_launches.get(name, {}).items()
            if count >= beats
            and is_task_needed(AgentTask(TaskKind.LAUNCH, name, job_id, restarts=restarts), cluster)
            and cluster.jobs[job_id].is_batch
        ]

    def commands_after_registration(
        self, command: RegisterNode, cluster: Cluster, beats: int
    ) -> list[NodesMissing | LaunchDone]:
        """Return the commands that fail expired launches absent from a registration and enforce the quarantine."""
        failed = [
            LaunchDone(job_id, restarts, "no answer", now_s=command.now_s)
            for job_id, restarts in self.expired_launches(command.name, cluster, beats)
            if job_id not in command.jobs and not _is_flurmd_startup(command)
        ]
        # An oversized script says nothing about other jobs, and would quarantine one node after another.
        if any(launch.job_id not in self.too_large.get(command.name, ()) for launch in failed):
            self.quarantined[command.name] = QUARANTINE_BEATS
        mark_missing = [NodesMissing((command.name,), now_s=command.now_s)] if command.name in self.quarantined else []
        return [*mark_missing, *failed]

    def on_task_result(self, result: TaskResult, node: Node) -> str | None:
        """Record an agent task's result, and return a warning for the administrator or None."""
        name, kind = node.name, result.task.kind
        if result.is_stuck or any(isinstance(command, LaunchDone) and command.error for command in result.commands):
            self.awaiting_registration.setdefault(name, 0)
        if kind is TaskKind.LAUNCH:
            return self._on_launch_result(result, node)
        if kind not in (TaskKind.PING, TaskKind.REGISTER):
            return None
        lost = self.lost_launches.pop(name, None)
        if result.reached:
            if lost:
                self.lost_launches[name] = {run: count + 1 for run, count in lost.items() if run[0] in node.jobs}
            return None
        if name in self.awaiting_registration and not self.is_overdue(name):
            self.awaiting_registration[name] = 0  # The request did not reach the node.
        if self.unverified.pop(name, None) is None:
            return None
        return f"the node daemon is running, but the controller cannot reach it ({result.error})"

    def _on_launch_result(self, result: TaskResult, node: Node) -> str | None:
        """Track whether a launch went unanswered, and return a warning for the administrator or None."""
        run = result.task.job_id, result.task.restarts
        if result.reached or result.done:
            self.lost_launches.get(result.task.node, {}).pop(run, None)
            return None
        beats = self.lost_launches.setdefault(result.task.node, {}).setdefault(run, 0)
        if result.is_too_large:
            self.too_large[node.name] = {*self.too_large.get(node.name, ()), result.task.job_id} & set(node.jobs)
            return (
                f"the network is too slow to send the node the script and environment of job {result.task.job_id} "
                f"({result.error})"
            )
        if not beats:
            return None
        return (
            f"the node answers heartbeats, but not the launch of job {result.task.job_id} ({result.error}): "
            f"{_LOST_LAUNCH_HINT}"
        )

    def retain_nodes(self, nodes: Collection[str]) -> None:
        """Discard the records of nodes that are not in `nodes`, since cloud node names are not reused."""
        for table in (
            self.awaiting_registration,
            self.unverified,
            self.lost_launches,
            self.quarantined,
            self.too_large,
        ):
            for name in [name for name in table if name not in nodes]:
                del table[name]

    def on_heartbeat(self, node: Node, *, requests_registration: bool) -> str | None:
        """Count a heartbeat sent to a node, and return the reason why it must get no jobs, or None.

        `requests_registration` means that this heartbeat asks for a registration in any case.
        """
        if (remaining := self.quarantined.pop(node.name, 0) - 1) > 0 and not (
            node.sleep or node.flags & _OFFLINE_FLAGS
        ):
            self.quarantined[node.name] = remaining
            hint = f"to end the quarantine, run `scontrol update nodename={node.name} state=idle`"
            return (
                "a job launch never reached the node, so it is temporarily quarantined and gets no jobs "
                f"({hint}): {_LOST_LAUNCH_HINT}"
            )
        if not (requests_registration or node.name in self.awaiting_registration):
            return None
        if not _is_awake_flurmd(node):
            self.awaiting_registration.pop(node.name, None)
            return None
        self.awaiting_registration[node.name] = self.awaiting_registration.get(node.name, 0) + 1
        if not self.is_overdue(node.name):
            return None
        return (
            f"{_format_address(node)} answers pings, but the node does not register: the address may belong to another "
            "node's daemon, the node may be unable to reach this controller, or its spool directory may be "
            "unresponsive"
        )

    def is_overdue(self, name: str) -> bool:
        """Return whether a node has failed to register in time after being asked to."""
        return self.awaiting_registration.get(name, 0) > REGISTRATION_TIMEOUT_BEATS


def select_plugin_warning(command: RegisterNode, config: Config, registered: Collection[str]) -> str | None:
    """Return a warning if a starting or newly registered slurmd may not work with the select plugin, or None."""
    if command.facts.is_flurm or not (command.startup or command.name not in registered):
        return None
    return select_type_warning(config, command.facts.protocol_version)


def backdate_for_recent_launches(
    command: RegisterNode, launches: Collection[AgentTask], cluster: Cluster
) -> RegisterNode:
    """Backdate a registration's `since_s` so that launches which may have raced with it are not declared lost.

    The state machine compares job start times, which can be long before the launch if PrologSlurmctld, a burst buffer
    or an outage intervened. Backdating makes it query the node again for those jobs.
    """
    name = command.name
    jobs = map(cluster.jobs.__getitem__, cluster.nodes[name].jobs)
    starts_s = (job.start_s for job in jobs if AgentTask(TaskKind.LAUNCH, name, job.id, job.restarts) in launches)
    return command.with_(since_s=min((command.since_s, *starts_s)))


def _is_from_other_address(command: RegisterNode, node: Node) -> bool:
    return command.reached_at is not None and command.reached_at[0] != node.address


def _may_be_former_instance(command: RegisterNode, node: Node) -> bool:
    """Return whether a registration from another address may come from an earlier instance of a cloud node.

    The node follows its known daemon to a new address. It switches to a different daemon immediately only if no job is
    lost, and either the daemon is starting or the node is not responding.
    """
    is_expected = command.startup or node.flags & NodeFlag.NO_RESPOND
    return _is_new_daemon(command, node) and not (is_expected and set(node.jobs) <= set(command.jobs))


def _is_new_and_lacks_jobs(command: RegisterNode, node: Node) -> bool:
    """Return whether a new flurmd registers without some of the node's jobs."""
    joins, facts = command.dynamic_node, command.facts
    # A dynamic node that has moved is exempt, because nothing may be left at its old address.
    if command.drain_reason or (joins is not None and (joins.address, joins.port) != (node.address, node.port)):
        return False
    return facts.is_flurm and _is_new_daemon(command, node) and not set(node.jobs) <= set(command.jobs)


def _is_flurmd_startup(command: RegisterNode) -> bool:
    """Return whether a starting flurmd sent the registration. slurmd also sets the flag whenever it is asked."""
    return command.startup and command.facts.is_flurm


def _is_new_daemon(command: RegisterNode, node: Node) -> bool:
    """Return whether the registration's daemon start time differs from the one on record."""
    return node.facts is not None and command.facts.daemon_start_s != node.facts.daemon_start_s


def _slurmd_takeover_warning(command: RegisterNode, node: Node) -> str | None:
    """Return a warning if a slurmd has replaced a flurmd that had jobs, otherwise None.

    Jobs outlive their flurmd. A slurmd can only end them, and only if it uses the same spool directory.
    """
    old_facts, new_facts = node.facts, command.facts
    if (
        not node.jobs
        or old_facts is None
        or not old_facts.is_flurm
        or new_facts.is_flurm
        or old_facts.boot_s != new_facts.boot_s
    ):
        return None
    jobs = ", ".join(map(str, node.jobs))
    return (
        f"the node now runs slurmd, which cannot take over jobs started by flurmd (job {jobs}); these jobs are "
        "lost, so check that their processes have exited"
    )


def _is_awake_flurmd(node: Node) -> bool:
    """Return whether the node runs flurmd and is not asleep, rebooting or FUTURE."""
    is_offline = node.sleep or node.flags & _OFFLINE_FLAGS or node.state is NodeState.FUTURE
    return node.facts is not None and node.facts.is_flurm and not is_offline


def _format_address(node: Node) -> str:
    return f"{node.address or node.hostname or node.name}:{node.port}"

"""Nodes that are half there: a node is well where the daemon at its address is the one that registers by its name.

An answer shows only that some daemon listens. It may be another node's, or one whose own messages do not arrive, or one
that hangs at its spool. None of these registers when it is asked to. So a flurmd is asked at each heartbeat until it
has, and after a few of them gets no further job. It is not set down: its jobs may be well, and the controller slow.

A registration shows only that some daemon has the name. One that comes because its daemon hears of no controller is
hearsay: it must neither keep a node up that cannot be reached, nor take the jobs of a namesake. The node is asked at
its address instead. So it is where a new daemon says unasked that it lacks jobs of the node.
A cloud instance that begins elsewhere and lacks them has the node if that question finds no machine: jobs outlive a
daemon that is stopped or hangs. It has it too where a daemon answers there and never registers: addresses are reused.
Where the node's own daemon answers, jobs that the other has are of a machine that was the node before. They have been
taken for lost, and no order reaches them: so the answer to that daemon waits for the check, and tells it to end them.
Not so a step that the cluster counts on and the node's own daemon lacks: srun may have begun it at the old address.

A launch that gets no answer, though heartbeats do, is tried for as long as a silent node is waited for. If the node
then registers without the job, that waits again. Only another launch can show whether the node is mended: so it is
shunned for a while, and tried anew; at once where its daemon is new, or the administrator puts it into service.
Not so for a script too large for the line: that says nothing of other jobs, and would cost one node after another.

Methods that return a text say what the administrator is to be told.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from actors.net.agent_tasks import Kind, Sent, Task, is_wanted
from flurm.config.records import Config
from flurm.config.select_types import doubt_about_slurmd
from flurm.core.commands import LaunchDone, NodesMissing, RegisterNode, UpdateNode
from flurm.core.effects import Done, Rejected
from flurm.core.nodes.updates import update
from flurm.core.places.names import known_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Refusal
from flurm.core.records.nodes import Node
from flurm.core.records.steps import NO_STEPS

__all__ = ["PATIENCE_BEATS", "Doubts", "doubt_about_plugin", "sparing"]

PATIENCE_BEATS = 3
SHUNNED_BEATS = 60
_WHY_LOST = "the network may be dropping large packets (check the MTU), or user lookups on the node may be hanging"
_AWAY = NodeFlag.POWERED_DOWN | NodeFlag.POWERING_DOWN | NodeFlag.REBOOT_ISSUED


class Doubts(msgspec.Struct):
    """Those of the controller in charge, by node."""

    owing: dict[str, int] = msgspec.field(default_factory=dict)
    """Heartbeats since a registration was asked for."""
    hearsay: dict[str, RegisterNode] = msgspec.field(default_factory=dict)
    """The word that is being checked."""
    lost_launches: dict[str, dict[tuple[int, int], int]] = msgspec.field(default_factory=dict)
    """By job and run whose launch has had no answer: how many heartbeats have had one since."""
    shunned: dict[str, int] = msgspec.field(default_factory=dict)
    """Heartbeats until it gets jobs again."""
    too_large: dict[str, set[int]] = msgspec.field(default_factory=dict)
    """Jobs whose launches are lost for their size."""

    def is_hearsay(self, command: RegisterNode, node: Node) -> bool:
        """Whether a registration may be of another daemon than that at the node's address, and must not count."""
        if node.state is NodeState.FUTURE:  # nobody speaks to it, and that must not bring it back
            return command.unheard and not command.startup
        if not _is_awake_flurmd(node):
            return False
        is_unasked = command.startup or node.name not in self.owing
        if _is_elsewhere(command, node):
            return (command.unheard or is_unasked) and _may_be_former_instance(command, node)
        return command.unheard or (is_unasked and _is_new_and_lacks_jobs(command, node))

    def may_be_left_over(self, command: RegisterNode, node: Node) -> bool:
        """Whether this hearsay tells of jobs, and not from the daemon that the node is known to have."""
        return command.unheard and bool(command.jobs) and _is_new(command, node)

    def answer_to(self, other: RegisterNode, command: RegisterNode, cluster: Cluster) -> Done | Rejected:
        """A refusal where a registration that is taken shows that the `other` daemon is not the node's. Its text has
        the jobs whose steps are to go on there."""
        node = cluster.nodes[command.name]
        if node.name not in self.owing or _is_new(command, node) or not _is_new(other, node):
            return Done()
        counted = {
            (job_id, step.id)
            for job_id in node.jobs
            if cluster.jobs[job_id].state in (JobState.RUNNING, JobState.SUSPENDED)
            for step in cluster.steps.get(job_id, NO_STEPS).running
            if any(share.node == node.name for share in step.shares)
        }
        spared = sorted({job_id for job_id, _ in counted.intersection(other.steps).difference(command.steps)})
        return Rejected(Refusal.DUPLICATE_JOB_ID, ",".join(map(str, spared)) or None)

    def check(self, command: RegisterNode) -> None:
        """This hearsay has come, and its node is asked."""
        self.owing.setdefault(command.name, 0)
        self.hearsay[command.name] = command

    def successor(self, sent: Sent, node: Node) -> RegisterNode | None:
        """The word of a cloud instance that has begun elsewhere, where this shows that the one before it is gone."""
        other = self.hearsay.get(node.name)
        is_gone = self.is_overdue(node.name) if sent.reached else not sent.has_machine
        if other is None or not is_gone or sent.task.kind not in (Kind.PING, Kind.REGISTER):
            return None
        return other if (other.startup or node.flags & NodeFlag.NO_RESPOND) and _is_elsewhere(other, node) else None

    def registered(self, command: RegisterNode, node: Node) -> str | None:
        """A registration is taken."""
        self.owing.pop(node.name, None)
        if _says_it_begins(command) or _is_new(command, node):
            self.shunned.pop(node.name, None)
        other = self.hearsay.pop(node.name, command)
        if other.facts.daemon_start_s == command.facts.daemon_start_s or command.startup:
            return _left_to_slurmd(command, node)
        sender = other.reached_at[0] if other.reached_at else other.sender
        where = f" at {sender}" if sender else ""
        return (
            f"a second daemon{where} is registering under this node name, which the daemon at {_place(node)} "
            "already uses"
        )

    def forgiven(self, command: UpdateNode, cluster: Cluster) -> list[str]:
        """The nodes that are shunned no longer, as this order puts them into service."""
        if not self.shunned or command.state not in ("idle", "resume", "undrain"):
            return []
        names = [name for name in known_nodes(cluster, command.names) or () if name in self.shunned]
        each_alone = (msgspec.structs.replace(command, names=name, changes={}) for name in dict.fromkeys(names))
        taken = [each.names for each in each_alone if not isinstance(update(cluster, each).reply, Rejected)]
        for name in taken:
            del self.shunned[name]
        return taken

    def hopeless(self, name: str, cluster: Cluster, beats: int) -> list[tuple[int, int]]:
        """Batch jobs, each with its run, whose launch has had no answer for so many heartbeats."""
        return [
            (job_id, run)
            for (job_id, run), count in self.lost_launches.get(name, {}).items()
            if count >= beats
            and is_wanted(Task(Kind.LAUNCH, name, job_id, restarts=run), cluster)
            and cluster.jobs[job_id].is_batch
        ]

    def after(self, command: RegisterNode, cluster: Cluster, beats: int) -> list[NodesMissing | LaunchDone]:
        """What is to follow a registration: hopeless launches that it lacks fail, and a shunned node stays aside."""
        failed = [
            LaunchDone(job_id, run, "no answer", now_s=command.now_s)
            for job_id, run in self.hopeless(command.name, cluster, beats)
            if job_id not in command.jobs and not _says_it_begins(command)
        ]
        if any(each.job_id not in self.too_large.get(command.name, ()) for each in failed):
            self.shunned[command.name] = SHUNNED_BEATS
        aside = [NodesMissing((command.name,), now_s=command.now_s)] if command.name in self.shunned else []
        return [*aside, *failed]

    def sent(self, sent: Sent, node: Node) -> str | None:
        """Take in what came of a task."""
        name, kind = node.name, sent.task.kind
        if sent.is_stuck or any(isinstance(each, LaunchDone) and each.error for each in sent.commands):
            self.owing.setdefault(name, 0)
        if kind is Kind.LAUNCH:
            return self._launched(sent, node)
        if kind not in (Kind.PING, Kind.REGISTER):
            return None
        lost = self.lost_launches.pop(name, None)
        if sent.reached:
            if lost:
                self.lost_launches[name] = {run: count + 1 for run, count in lost.items() if run[0] in node.jobs}
            return None
        if name in self.owing and not self.is_overdue(name):
            self.owing[name] = 0  # it has not heard the question
        if self.hearsay.pop(name, None) is None:
            return None
        return f"the node daemon is running, but the controller cannot reach it ({sent.error})"

    def _launched(self, sent: Sent, node: Node) -> str | None:
        run = sent.task.job_id, sent.task.restarts
        if sent.reached or sent.done:
            self.lost_launches.get(sent.task.node, {}).pop(run, None)
            return None
        beats = self.lost_launches.setdefault(sent.task.node, {}).setdefault(run, 0)
        if sent.is_too_large:
            self.too_large[node.name] = {*self.too_large.get(node.name, ()), sent.task.job_id} & set(node.jobs)
            return (
                f"the network is too slow to send the node the script and environment of job {sent.task.job_id} "
                f"({sent.error})"
            )
        if not beats:
            return None
        return f"the node answers heartbeats, but not the launch of job {sent.task.job_id} ({sent.error}): {_WHY_LOST}"

    def keep_to(self, nodes: Collection[str]) -> None:
        """Forget other nodes: in a cloud no name comes twice."""
        for table in (self.owing, self.hearsay, self.lost_launches, self.shunned, self.too_large):
            for name in [name for name in table if name not in nodes]:
                del table[name]

    def beat(self, node: Node, *, asks: bool) -> str | None:
        """A heartbeat goes to a node; it `asks` for a registration anyway. A text where it is to get no job."""
        if (left := self.shunned.pop(node.name, 0) - 1) > 0 and not (node.sleep or node.flags & _AWAY):
            self.shunned[node.name] = left
            way_back = f"to end the quarantine, run `scontrol update nodename={node.name} state=idle`"
            return (
                "a job launch never reached the node, so it is temporarily quarantined and gets no jobs "
                f"({way_back}): {_WHY_LOST}"
            )
        if not (asks or node.name in self.owing):
            return None
        if not _is_awake_flurmd(node):
            self.owing.pop(node.name, None)
            return None
        self.owing[node.name] = self.owing.get(node.name, 0) + 1
        if not self.is_overdue(node.name):
            return None
        return (
            f"{_place(node)} answers pings, but the node does not register: the address may belong to another "
            "node's daemon, the node may be unable to reach this controller, or its spool directory may be "
            "unresponsive"
        )

    def is_overdue(self, name: str) -> bool:
        """Whether it has had time enough to register."""
        return self.owing.get(name, 0) > PATIENCE_BEATS


def doubt_about_plugin(command: RegisterNode, config: Config, registered: Collection[str]) -> str | None:
    """What is to be said of a slurmd that begins, or is not yet among the `registered`, and may run no job."""
    if command.facts.is_flurm or not (command.startup or command.name not in registered):
        return None
    return doubt_about_slurmd(config, command.facts.protocol_version)


def sparing(command: RegisterNode, taken: Collection[Task], cluster: Cluster) -> RegisterNode:
    """A registration may have crossed these launches. The rule goes by the starts of jobs, which are long before where
    PrologSlurmctld, a burst buffer or an outage has come between: have it ask again for them."""
    name = command.name
    jobs = map(cluster.jobs.__getitem__, cluster.nodes[name].jobs)
    starts_s = (job.start_s for job in jobs if Task(Kind.LAUNCH, name, job.id, job.restarts) in taken)
    return command.with_(since_s=min((command.since_s, *starts_s)))


def _is_elsewhere(command: RegisterNode, node: Node) -> bool:
    return command.reached_at is not None and command.reached_at[0] != node.address


def _may_be_former_instance(command: RegisterNode, node: Node) -> bool:
    """A cloud node follows its own daemon to another address. Another one it follows at once only where that costs no
    job, and the daemon begins or the node is silent."""
    is_expected = command.startup or node.flags & NodeFlag.NO_RESPOND
    return _is_new(command, node) and not (is_expected and set(node.jobs) <= set(command.jobs))


def _is_new_and_lacks_jobs(command: RegisterNode, node: Node) -> bool:
    """Not so of a dynamic node that has moved: nobody may be left at its old place."""
    joins, facts = command.joins, command.facts
    if command.drain_reason or (joins is not None and (joins.address, joins.port) != (node.address, node.port)):
        return False
    return facts.is_flurm and _is_new(command, node) and not set(node.jobs) <= set(command.jobs)


def _says_it_begins(command: RegisterNode) -> bool:
    """slurmd sets that flag whenever it is asked."""
    return command.startup and command.facts.is_flurm


def _is_new(command: RegisterNode, node: Node) -> bool:
    return node.facts is not None and command.facts.daemon_start_s != node.facts.daemon_start_s


def _left_to_slurmd(command: RegisterNode, node: Node) -> str | None:
    """Jobs outlive their flurmd, and a slurmd in its place can only end them, if it has the same spool."""
    before, now = node.facts, command.facts
    if not node.jobs or before is None or not before.is_flurm or now.is_flurm or before.boot_s != now.boot_s:
        return None
    jobs = ", ".join(map(str, node.jobs))
    return (
        f"the node now runs slurmd, which cannot take over jobs started by flurmd (job {jobs}); these jobs are "
        "lost, so check that their processes have exited"
    )


def _is_awake_flurmd(node: Node) -> bool:
    is_away = node.sleep or node.flags & _AWAY or node.state is NodeState.FUTURE
    return node.facts is not None and node.facts.is_flurm and not is_away


def _place(node: Node) -> str:
    return f"{node.address or node.hostname or node.name}:{node.port}"

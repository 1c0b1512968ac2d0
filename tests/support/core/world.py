"""A test harness that drives the cluster state machine with commands, without daemons or I/O."""

from typing import Any

from flurm.core import commands as c
from flurm.core import versions
from flurm.core.apply import apply
from flurm.core.effects import Effect, Rejected, Reply, Submitted
from flurm.core.jobs import dependencies, targets, validation
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.enums import JobState, NodeState, Refusal
from flurm.core.records.jobs import Allocation, Dependency, Job, JobSpec, NodeShare, Script
from flurm.core.records.nodes import Node, NodeFacts, Partition
from flurm.core.records.resources import Resources
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order

ROOT, ALICE, BOB = 0, 1001, 1002
EMPTY_CLUSTER = Cluster(machine_version=versions.supported_range()[1])
"""The initial cluster state. A replay of the log must start from the same state."""


def spec_and_script(**fields: Any) -> dict[str, Any]:
    """Split job options into the `spec` and `script` keyword arguments of a job or submission."""
    script_fields = {name: fields.pop(name) for name in Script.__struct_fields__ if name in fields}
    return {"spec": JobSpec(**fields), "script": Script(**script_fields)}


class World:
    """An in-memory cluster with a virtual clock, changed only by applying commands.

    `log` records every command for replay, and `effects` holds the effects of the last one.
    """

    def __init__(
        self,
        nodes: int = 2,
        cpus: int = 2,
        settings: Settings | None = None,
        begin: Cluster = EMPTY_CLUSTER,
        **partition: Any,
    ) -> None:
        """Configure and register the nodes, starting from the cluster state `begin`."""
        self.cluster = begin
        self.now_s = 1000
        self.log: list[c.AnyCommand] = []
        self.effects: tuple[Effect, ...] = ()
        names = [f"n{i + 1}" for i in range(nodes)]
        records = tuple(Node(name=name, index=i, cpus=cpus, real_memory_mib=1000) for i, name in enumerate(names))
        partitions = (
            Partition(name="debug", nodes="ALL", is_default=True, **{"max_time_min": 60, **partition}),
            Partition(name="long", nodes=names[-1]),
        )
        settings = settings or Settings(default_memory_per_cpu_mib=100, requeue_delay_s=0)
        self.do(c.Configure(now_s=self.now_s, settings=settings, nodes=records, partitions=partitions, fingerprint="1"))
        for name in names:
            self.register(name, cpus=cpus)

    def do(self, command: c.AnyCommand) -> Reply:
        """Apply a command, store its effects in `effects` and return its reply."""
        self.log.append(command)
        outcome = apply(self.cluster, command)
        self.cluster, self.effects = outcome.cluster, outcome.effects
        return outcome.reply

    def register(self, name: str, cpus: int = 2, jobs: tuple[int, ...] = (), since_s: int = 0) -> Reply:
        """Register a node that reports `jobs` as running on it."""
        facts = NodeFacts(cpus=cpus, real_memory_mib=1000)
        return self.do(c.RegisterNode(now_s=self.now_s, name=name, facts=facts, jobs=jobs, since_s=since_s))

    def try_submit(self, user: int = ALICE, array: str | None = None, hold: bool = False, **spec: Any) -> Reply:
        """Validate and submit a job, and return the reply, which may be a rejection."""
        partition = spec.pop("partition", None)
        submit_flags = {name: spec.pop(name, False) for name in ("strict", "allow_oversized")}
        conditions = parse_dependency_option(spec.pop("dependency", None))
        if conditions is None:
            return Rejected(Refusal.DEPENDENCY)
        spec = {"name": "job", "user_id": user} | spec
        if partition:
            spec["partitions"] = tuple(partition.split(","))
        tasks = (targets.parse_array(array) or targets.ArrayRequest()) if array else None
        command = c.SubmitJob(
            now_s=self.now_s, **spec_and_script(**spec), array=tasks, dependencies=conditions, hold=hold, **submit_flags
        )
        return validation.validate_submission(self.cluster, command) or self.do(command)

    def submit(self, **options: Any) -> int:
        """Submit a job, assert that it is accepted and return its ID."""
        reply = self.try_submit(**options)
        assert isinstance(reply, Submitted), reply
        return reply.job_id

    def submit_rejected(self, **options: Any) -> Refusal:
        """Submit a job, assert that it is rejected and return the error code."""
        reply = self.try_submit(**options)
        assert isinstance(reply, Rejected), reply
        return reply.code

    def schedule(self) -> list[int]:
        """Run one scheduling cycle and return the IDs of the jobs that it started."""
        before = set(self.cluster.active)
        result = plan(self.cluster, queue_order(self.cluster, self.now_s), self.now_s)
        self.do(result.command(self.cluster, self.now_s))
        return sorted(set(self.cluster.active) - before)

    def start(self, **options: Any) -> int:
        """Submit, schedule and launch a job, and return its ID."""
        job_id = self.submit(**options)
        assert self.schedule() == [job_id], self.job(job_id)
        self.do(c.LaunchDone(now_s=self.now_s, job_id=job_id, restarts=self.job(job_id).restarts))
        return job_id

    def end(self, job_id: int, status: int = 0) -> Reply:
        """End a job's batch script with the given wait status and complete its epilogs."""
        host = self.job(job_id).batch_host
        assert host is not None
        reply = self.do(c.BatchEnded(now_s=self.now_s, job_id=job_id, node=host, exit_status=status))
        self.finish_epilogs(job_id)
        return reply

    def finish_epilogs(self, job_id: int) -> None:
        """Report epilog completion from every node on which the job is still completing."""
        for name in self.cluster.names_in(self.job(job_id).completing):
            self.do(c.EpilogDone(now_s=self.now_s, job_id=job_id, node=name))

    def kill(self, target: int | str, user: int = ALICE, **options: Any) -> Reply:
        return self.do(c.KillJob(now_s=self.now_s, user_id=user, target=parse_job_target(target), **options))

    def update(self, target: int | str, user: int = ALICE, **changes: Any) -> Reply:
        command_fields = {k: changes.pop(k) for k in ("priority", "hold_kind", "array_limit") if k in changes}
        if "dependency" in changes:
            command_fields["dependencies"] = parse_dependency_option(changes.pop("dependency"))
        return self.do(
            c.UpdateJob(
                now_s=self.now_s, user_id=user, target=parse_job_target(target), spec_changes=changes, **command_fields
            )
        )

    def requeue(self, target: int | str, user: int = ALICE, **options: Any) -> Reply:
        return self.do(c.RequeueJob(now_s=self.now_s, user_id=user, target=parse_job_target(target), **options))

    def job(self, job_id: int) -> Job:
        return self.cluster.jobs[job_id]

    def state(self, job_id: int) -> JobState:
        return self.job(job_id).state

    def node(self, name: str) -> Node:
        return self.cluster.nodes[name]

    def is_idle(self, name: str) -> bool:
        return self.node(name).state is NodeState.IDLE


def parse_job_target(target: int | str) -> targets.Target:
    """Parse a job ID as a user would type it, such as `7` or `7_[1-2]`."""
    parsed = targets.parse_target(str(target))
    assert parsed is not None, target
    return parsed


def parse_dependency_option(text: str | None) -> tuple[Dependency, ...] | None:
    """Parse a `--dependency` value. Return None if it is invalid, or an empty tuple if it is absent."""
    return dependencies.parse(text) if text else ()


def start_on_first_core(job_id: int, partition: str = "debug") -> c.StartDecision:
    """Build a job start on core 0 of node 0, even if that core is in use."""
    return c.StartDecision(job_id, Allocation((NodeShare(0, 1, Resources(1, 100)),)), partition)


def rejection_code(reply: Reply) -> Refusal:
    """Assert that a reply is a rejection and return its error code."""
    assert isinstance(reply, Rejected), reply
    return reply.code

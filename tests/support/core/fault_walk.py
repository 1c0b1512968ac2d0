"""Seeded random histories that mix the fault tolerance options with the other features of the state machine."""

import random

from flurm.accounting.events.jobs import job_events
from flurm.core import commands as c
from flurm.core.change_set import apply_tracked
from flurm.core.effects import RuleFailed
from flurm.core.fencing.grants import GrantTable
from flurm.core.jobs.expedite import EXPEDITED_REQUEUE
from flurm.core.jobs.lifecycle import OUT_OF_MEMORY
from flurm.core.jobs.targets import Target
from flurm.core.jobs.timers import find_due_work
from flurm.core.nodes.failure_probes import nodes_to_probe, probed_run
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import JobState
from flurm.core.records.fault_tolerance import NO_FAULT_TOLERANCE, FaultTolerance, RunCause
from flurm.core.records.node_health import QuarantineSettings
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.record import UNLIMITED
from tests.support.core.world import ALICE, BOB, ROOT, World, spec_and_script

OPTIONS = (
    NO_FAULT_TOLERANCE,
    FaultTolerance(retries=2),
    FaultTolerance(retries=1, retry_on=("timeout", "oom", "1"), stall_timeout_s=60),
    FaultTolerance(retries=1, max_failures=1),
    FaultTolerance(retries=2, fence=True),
    FaultTolerance(fence=True, max_failures=2),
)


class FaultWalk(World):
    """A four-node cluster that checks its invariants after every command."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.choose = choose = self.rng.choice
        settings = Settings(
            default_memory_per_cpu_mib=10, requeue_delay_s=0, min_job_age_s=100, return_to_service=2,
            requeue_exit=(75,), quarantine=choose([None, QuarantineSettings(2, 0.5, 60)]),
            prolog_slurmctld=choose([(), (), ("/prolog",)]), epilog_slurmctld=choose([(), (), ("/epilog",)]),
        )  # fmt: skip
        super().__init__(4, 2, settings)
        self.grants, self.ticks = GrantTable(self.cluster, 0), 0

    def do(self, command):
        self.log.append(command)
        change = apply_tracked(self.cluster, command)
        self.cluster, reply, self.effects = change.outcome
        assert not [effect for effect in self.effects if isinstance(effect, RuleFailed)], self.effects
        for job in self.cluster.jobs.values():
            if job is not (before := change.before.jobs.get(job.id)):
                list(job_events(before, job, change))
                self.check_job(job)
        cluster = self.cluster
        avoided = (entry.node for entries in cluster.avoided_nodes.values() for entry in entries)
        assert {*cluster.node_failures, *cluster.quarantines, *avoided} <= set(cluster.nodes), "unknown node"
        assert set(cluster.leases) <= set(cluster.active), "lease of an inactive job"
        assert not cluster.failed_arrays
        return reply

    def check_job(self, job):
        leader, is_started = self.cluster.components_of(job)[0], job.state in (JobState.RUNNING, JobState.SUSPENDED)
        assert job.retries_used <= (leader.spec.fault_tolerance.retries or 0), "too many retries"
        assert is_started or job.unconfirmed_cause is None, "probe of an ended run"
        assert [run.number for run in job.runs] == sorted({run.number for run in job.runs}), "run recorded twice"
        if is_started and job.spec.fault_tolerance.fence:
            assert not self.cluster.leases[job.id].is_revoked, "running without a lease"
        if is_started and leader.state is JobState.RUNNING:
            assert job.retries_used == leader.retries_used, "components count different retries"

    def register(self, name, cpus=2, jobs=(), since_s=0, supervises_runs=True):
        facts = NodeFacts(cpus=cpus, real_memory_mib=1000, is_flurm=True, supervises_runs=supervises_runs)
        return self.do(c.RegisterNode(now_s=self.now_s, name=name, facts=facts, jobs=jobs, since_s=since_s))

    def step(self):
        """Apply one random event and the leader's periodic work."""
        events = [self.submit_any, self.schedule, self.end_any, self.clean_up] * 2
        self.choose([*events, self.probe, self.user_request, self.node_event])()
        self.tick(self.choose([0, 1, 1, 40]))

    def tick(self, seconds):
        self.now_s, self.ticks = self.now_s + seconds, self.ticks + 1
        for name in self.cluster.node_order:
            self.grants.renew(self.cluster, name, name, {}, 3 * self.ticks)
        leases = self.grants.check(self.cluster, 3 * self.ticks, self.now_s)
        for command in [*leases.commands, *find_due_work(self.cluster, self.now_s).commands(self.now_s)]:
            self.do(command)

    def active_jobs(self):
        return [self.job(job_id) for job_id in sorted(self.cluster.active)]

    def submit_any(self):
        choose, now_s = self.choose, self.now_s
        if len(self.cluster.pending) > 3:
            return
        spec = {"fault_tolerance": choose(OPTIONS), "min_nodes": choose([1, 2]), "time_limit_min": choose([1, 30])}
        spec |= choose([{}, {}, {"kill_on_node_fail": False}, {"bit_flags": EXPEDITED_REQUEUE}])
        if self.rng.random() < 0.3 and not spec["fault_tolerance"].fence:
            follower = c.SubmitJob(now_s=now_s, **spec_and_script(user_id=ALICE, time_limit_min=choose([1, 30])))
            self.do(c.SubmitJob(now_s=now_s, other_components=(follower,), **spec_and_script(user_id=ALICE, **spec)))
        else:
            dependency = choose([None, None, f"afterany:{self.cluster.next_job_id - 1}"])
            self.try_submit(choose([ALICE, BOB]), choose([None, "0-3%2"]), dependency=dependency, **spec)

    def end_any(self):
        if jobs := [job for job in self.active_jobs() if job.batch_host and not job.is_het_follower]:
            job, status = self.choose(jobs), self.choose([0, 256, 256, 256, 9, 75 << 8, OUT_OF_MEMORY])
            ended = c.BatchEnded(job.id, job.batch_host, status, probe_nodes=len(job.node_names) > 1, now_s=self.now_s)
            details = [{"cause": RunCause.STALL}, {"cause": RunCause.TIMEOUT}, {"slurm_rc": 4022}]
            self.do(ended.with_(**self.choose([{}, {}, {}, {"is_cleaned_up": True}, *details])))

    def clean_up(self):
        """Finish all hook programs, launches and Epilogs."""
        for number in sorted(self.cluster.programs):
            self.do(c.ProgramDone(id=number, status=self.choose([0] * 9 + [256]), now_s=self.now_s))
        for job in self.active_jobs():
            if job.launch == "wanted":
                self.do(c.LaunchDone(now_s=self.now_s, job_id=job.id, restarts=job.restarts))
            self.finish_epilogs(job.id)
        for name in self.cluster.node_order:
            for job_id in self.node(name).lost:
                self.do(c.EpilogDone(job_id, name, now_s=self.now_s))
                self.register(name, jobs=self.node(name).jobs)

    def probe(self):
        for job in self.active_jobs():
            if (run := probed_run(job)) is not None:
                silent = tuple(name for name in nodes_to_probe(self.cluster, job) if self.rng.random() < 0.4)
                self.do(c.NodesProbed(job.id, run, silent, now_s=self.now_s))

    def user_request(self):
        job_id = self.choose([1, *sorted(self.cluster.jobs), *sorted(self.cluster.active) * 3])
        kind, fields = self.choose([
            (c.KillJob, {}), (c.KillJob, {"batch_only": True}), (c.RequeueJob, {}), (c.RequeueJob, {"hold": True}),
            (c.SuspendJob, {}), (c.UpdateJob, {"priority": UNLIMITED}),
            (c.UpdateJob, {"spec_changes": {"time_limit_min": 2}}), (c.UpdateJob, {"spec_changes": {"min_nodes": 1}}),
        ])  # fmt: skip
        self.do(kind(now_s=self.now_s, user_id=ROOT, target=Target(job_id), **fields))

    def node_event(self):
        name, now_s, configure = self.choose(self.cluster.node_order), self.now_s, self.log[0]
        if self.rng.random() < 0.3:
            self.register(name, since_s=now_s, supervises_runs=self.rng.random() < 0.8)
            return
        kept = self.rng.sample(configure.nodes, self.choose([3, 4]))
        nodes = tuple(node.with_(index=index) for index, node in enumerate(kept))
        leases = [lease for _, lease in sorted(self.cluster.leases.items())]
        self.do(self.choose([
            c.NodesMissing((name,), down=True, now_s=now_s), c.QuarantineNode(name, "Quarantine", now_s=now_s),
            c.ReleaseNode(name, now_s=now_s), c.UpdateNode(now_s=now_s, user_id=ROOT, names=name, state="resume"),
            configure.with_(now_s=now_s, nodes=nodes, fingerprint=str(len(self.log))),
            *(c.LeaseExpired(lease.id, lease.nodes[-1:], now_s=now_s) for lease in leases),
            *(c.CreditFrozenTime(lease.id, lease.frozen_s + 5, now_s=now_s) for lease in leases),
        ]))  # fmt: skip

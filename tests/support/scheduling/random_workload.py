"""A seeded random workload that applies real commands to a randomly configured cluster."""

from random import Random

from flurm.core import commands as c
from flurm.core.effects import RuleFailed
from flurm.core.jobs.targets import ArrayRequest, Target
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import CPU, MEMORY, NODE
from flurm.sched.policies import Backfill, Fifo
from tests.support.resources.gpu_site import GpuSite
from tests.support.scheduling.site import ALICE, BOB, make_spec

CONFIG_CHOICES = (
    ("AccountingStorageEnforce=limits", "AccountingStorageEnforce=limits,safe", ""),
    ("PreemptType=preempt/qos", "PreemptType=preempt/partition_prio"),
    ("PreemptMode=REQUEUE", "PreemptMode=CANCEL", "PreemptMode=SUSPEND,GANG"),
    ("", "", "PriorityWeightFairShare=1000\nPriorityWeightAge=100"),
    ("", "", *(f"SchedulerParameters={effect}" for effect in (
        "bf_job_part_count_reserve=3", "bf_job_part_count_reserve=0", "assoc_limit_stop", "bf_max_job_user=2",
        "sched_max_job_start=2", "bf_min_age_reserve=100",
    ))),
)  # fmt: skip
CLUSTER_LINES = (
    "NodeName=m[1-3] CPUs=4 RealMemory=1000 Features=fast", "Licenses=matlab:2",
    "PartitionName=high Nodes=m[1-3] PriorityTier=2", "PartitionName=shared Nodes=m[2-3] OverSubscribe=FORCE:2",
    "PartitionName=part Nodes=ALL MaxCPUsPerNode=2 GraceTime=30", "PartitionName=own Nodes=m1 ExclusiveUser=YES",
)  # fmt: skip
JOB_OPTIONS = (
    {"qos": "urgent"}, {"qos": "thin"}, {"features": "fast"}, {"licenses": "matlab"}, {"exclusive": 0},
    {"memory_per_cpu_mib": 400}, {"tres_per_node": "gres/gpu:3"}, {"time_min_min": 2}, {"min_nodes": 2},
    {"partitions": ("high",)}, {"partitions": ("shared",)}, {"partitions": ("part",)},
    {"requested_priority": 0}, {"nice": 50}, {"reservation": "r1"}, {"prefer": "fast"},
    {"partitions": ("high", "debug")}, {"qos": "thin,urgent"},
)  # fmt: skip
RARE_JOB_OPTIONS = {"exclusive": 2}, {"partitions": ("own",)}
LIMITS = (
    {}, {"max_jobs": 2}, {"grp_tres": {CPU: 8}}, {"grp_tres": {NODE: 2}}, {"grp_tres": {MEMORY: 900}},
    {"max_tres_pj": {NODE: 1}}, {"grp_tres_run_mins": {CPU: 150}}, {"grp_tres_mins": {CPU: 600}}, {"max_wall_pj": 15},
)  # fmt: skip


class RandomWorkload:
    """A generator of random job, node and administrator events on a test cluster.

    Nodes respond with a delay, and plans are not always applied.
    """

    def __init__(self, seed):
        self.rng = rng = Random(seed)
        self.site = site = GpuSite(*map(rng.choice, CONFIG_CHOICES), *CLUSTER_LINES)
        self.policy = rng.choice((Backfill, Backfill, Backfill, Fifo))
        site.add_qos("thin", usage_thres=0.4, grp_jobs=3)
        site.add_qos("urgent", preempts=(1,))
        self._deferred_effects, self._execute_effects = [], site._simulate_effects
        site._simulate_effects = self._defer_effects
        self._event_weights = {
            self._submit: 16,
            self._submit_special: 12,
            self._flush_effects: 18,
            self._end_job: 14,
            self._move_clock: 8,
            self._modify_job: 6,
            self._change_limits: 2,
            self._update_node: 2,
            self._update_partition: 1,
            self._toggle_reservation: 2,
        }
        self._change_limits()

    def apply_random_event(self):
        """Choose an event by weight and apply it."""
        self.rng.choices([*self._event_weights], [*self._event_weights.values()])[0]()

    def _apply(self, command, *args, **kwargs):
        self.site.execute(command(*args, now_s=self.site.now_s, **kwargs))

    def _random_job_args(self):
        """Return a random (CPU count, time limit in minutes, user ID)."""
        return self.rng.choice((1, 4, 4, 8)), self.rng.choice((10, 30)), self.rng.choice((ALICE, BOB))

    def _submit(self):
        self.site.submit(*self._random_job_args())

    def _submit_special(self):
        """Submit an array, a heterogeneous job or a job with an uncommon option."""
        rng, site = self.rng, self.site
        match rng.randrange(30):
            case 0 | 1:
                site.submit(*self._random_job_args(), array=ArrayRequest(0b1111, rng.choice((0, 2))))
            case 2 | 3:
                self._apply(c.SubmitJob, make_spec(2), other_components=(c.SubmitJob(make_spec(4), now_s=site.now_s),))
            case 4 | 5 | 6:
                site.submit(*self._random_job_args(), begin_s=site.now_s + rng.choice((1, 100)))
            case n if n >= 24:
                site.submit(*self._random_job_args(), qos="urgent", partition="high")
            case n:
                site.submit(*self._random_job_args(), **rng.choice(RARE_JOB_OPTIONS if n == 7 else JOB_OPTIONS))

    def _defer_effects(self, effects):
        """Queue effects for later execution, asserting that no rule has raised an exception."""
        assert not [effect.traceback for effect in effects if isinstance(effect, RuleFailed)]
        self._deferred_effects += effects

    def _flush_effects(self):
        """Execute the deferred effects of jobs that still exist."""
        effects, self._deferred_effects[:] = self._deferred_effects[:], []
        self._execute_effects(
            [effect for effect in effects if getattr(effect, "job_id", None) in self.site.cluster.jobs]
        )

    def _end_job(self):
        for job in self._sample_job(self.site.cluster.active):
            self._apply(c.BatchEnded, job.id, job.batch_host or "", 0)

    def _move_clock(self):
        """Move the clock, occasionally backwards, and run the timed actions that are due."""
        self.site.now_s += self.rng.choice((1, 1, 1, 30, 400, -5))
        self.site._apply_due_events()

    def _modify_job(self):
        """Cancel, requeue, suspend, resume or update a random job."""
        cluster, rng = self.site.cluster, self.rng
        for job in self._sample_job(rng.choice((cluster.active, cluster.pending))):
            command, kwargs = rng.choice((
                (c.KillJob, {}), (c.RequeueJob, {}), (c.SuspendJob, {"resumes": bool(job.suspension.is_manual)}),
                (c.UpdateJob, {"priority": rng.choice((0, UNLIMITED, 5, 0xFFFF0000))}),
                (c.UpdateJob, {"spec_changes": {"time_limit_min": rng.choice((5, 60))}}),
            ))  # fmt: skip
            self._apply(command, 0, Target(job.id), **kwargs)

    def _sample_job(self, ids):
        """Return a list with one random job from `ids`, or an empty list if there are none."""
        return [self.site.job(self.rng.choice(sorted(ids)))] if ids else []

    def _change_limits(self):
        row = self.site.cluster.registry.association("here", self.rng.choice(("physics", "arts", "root")))
        self._apply(c.ChangeRegistry, self.site.cluster.registry.version, (row.with_(limits=self.rng.choice(LIMITS)),))

    def _update_node(self):
        name = self.rng.choice(("m1", "m2", "g1"))
        state = self.rng.choice(("drain", "down")) if self.site.cluster.nodes[name].is_schedulable else "resume"
        changes = {"features": ("fast",), "weight": self.rng.randint(1, 2)}
        self._apply(c.UpdateNode, 0, name, **self.rng.choice(({"state": state, "reason": "so"}, {"changes": changes})))

    def _update_partition(self):
        changes = self.rng.choice(({"max_time_min": 20}, {"max_time_min": 60}, {"priority_tier": 3}))
        self._apply(c.UpdatePartition, 0, self.rng.choice(("debug", "part")), changes=changes)

    def _toggle_reservation(self):
        name, flags = self.rng.choice(("r1", "r2")), self.rng.choice(("", "MAINT", "MAGNETIC", "TIME_FLOAT"))
        if name in self.site.cluster.reservations:
            self._apply(c.DeleteReservation, 0, name)
        else:
            self.site.reserve(name, self.rng.choice((0, 900)), 20, f"{flags} IGN_JOBS", nodes="m[2-3]")

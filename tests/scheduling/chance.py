"""A seeded story of all that happens to a queue: real commands, at a site with terms that are drawn by lot."""

from random import Random

from flurm.core import commands as c
from flurm.core.effects import RuleFailed
from flurm.core.jobs.targets import ArrayRequest, Target
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import CPU, MEMORY, NODE
from flurm.sched.policies import Backfill, Fifo
from tests.resources.gpu_site import GpuSite
from tests.scheduling.site import ALICE, BOB, spec_of

TERMS = (
    ("AccountingStorageEnforce=limits", "AccountingStorageEnforce=limits,safe", ""),
    ("PreemptType=preempt/qos", "PreemptType=preempt/partition_prio"),
    ("PreemptMode=REQUEUE", "PreemptMode=CANCEL", "PreemptMode=SUSPEND,GANG"),
    ("", "", "PriorityWeightFairShare=1000\nPriorityWeightAge=100"),
    ("", "", *(f"SchedulerParameters={each}" for each in (
        "bf_job_part_count_reserve=3", "bf_job_part_count_reserve=0", "assoc_limit_stop", "bf_max_job_user=2",
        "sched_max_job_start=2", "bf_min_age_reserve=100",
    ))),
)  # fmt: skip
PLACES = (
    "NodeName=m[1-3] CPUs=4 RealMemory=1000 Features=fast", "Licenses=matlab:2",
    "PartitionName=high Nodes=m[1-3] PriorityTier=2", "PartitionName=shared Nodes=m[2-3] OverSubscribe=FORCE:2",
    "PartitionName=part Nodes=ALL MaxCPUsPerNode=2 GraceTime=30", "PartitionName=own Nodes=m1 ExclusiveUser=YES",
)  # fmt: skip
WISHES = (
    {"qos": "urgent"}, {"qos": "thin"}, {"features": "fast"}, {"licenses": "matlab"}, {"exclusive": 0},
    {"memory_per_cpu_mib": 400}, {"tres_per_node": "gres/gpu:3"}, {"time_min_min": 2}, {"min_nodes": 2},
    {"partitions": ("high",)}, {"partitions": ("shared",)}, {"partitions": ("part",)},
    {"requested_priority": 0}, {"nice": 50}, {"reservation": "r1"}, {"prefer": "fast"},
    {"partitions": ("high", "debug")},
)  # fmt: skip
RARE_WISHES = {"exclusive": 2}, {"partitions": ("own",)}
LIMITS = (
    {}, {"max_jobs": 2}, {"grp_tres": {CPU: 8}}, {"grp_tres": {NODE: 2}}, {"grp_tres": {MEMORY: 900}},
    {"max_tres_pj": {NODE: 1}}, {"grp_tres_run_mins": {CPU: 150}}, {"grp_tres_mins": {CPU: 600}}, {"max_wall_pj": 15},
)  # fmt: skip


class Story:
    """`happen` lets one thing happen. Nodes take their time to answer, and plans are not always carried out."""

    def __init__(self, seed):
        self.draw = draw = Random(seed)
        self.site = site = GpuSite(*map(draw.choice, TERMS), *PLACES)
        self.policy = draw.choice((Backfill, Backfill, Backfill, Fifo))
        site.qos("thin", usage_thres=0.4, grp_jobs=3)
        site.qos("urgent", preempts=(1,))
        self._unanswered, self._obey = [], site._obey
        site._obey = self._keep
        self._events = {
            self._submit: 16, self._submit_odd: 12, self._answer: 18, self._end: 14, self._go_on: 8, self._touch: 6,
            self._limit: 2, self._node: 2, self._partition: 1, self._reserve: 2,
        }  # fmt: skip
        self._limit()

    def happen(self):
        self.draw.choices([*self._events], [*self._events.values()])[0]()

    def _do(self, command, *what, **more):
        self.site.do(command(*what, now_s=self.site.now_s, **more))

    def _size(self):
        return self.draw.choice((1, 4, 4, 8)), self.draw.choice((10, 30)), self.draw.choice((ALICE, BOB))

    def _submit(self):
        self.site.submit(*self._size())

    def _submit_odd(self):
        draw, site = self.draw, self.site
        match draw.randrange(30):
            case 0 | 1:
                site.submit(*self._size(), array=ArrayRequest(0b1111, draw.choice((0, 2))))
            case 2 | 3:
                self._do(c.SubmitJob, spec_of(2), followers=(c.SubmitJob(spec_of(4), now_s=site.now_s),))
            case 4 | 5 | 6:
                site.submit(*self._size(), begin_s=site.now_s + draw.choice((1, 100)))
            case n if n >= 24:
                site.submit(*self._size(), qos="urgent", partition="high")
            case n:
                site.submit(*self._size(), **draw.choice(RARE_WISHES if n == 7 else WISHES))

    def _keep(self, effects):
        assert not [each.traceback for each in effects if isinstance(each, RuleFailed)]
        self._unanswered += effects

    def _answer(self):
        effects, self._unanswered[:] = self._unanswered[:], []
        self._obey([each for each in effects if getattr(each, "job_id", None) in self.site.cluster.jobs])

    def _end(self):
        for job in self._one_of(self.site.cluster.active):
            self._do(c.BatchEnded, job.id, job.batch_host or "", 0)

    def _go_on(self):
        self.site.now_s += self.draw.choice((1, 1, 1, 30, 400, -5))
        self.site._let_time_act()

    def _touch(self):
        cluster, draw = self.site.cluster, self.draw
        for job in self._one_of(draw.choice((cluster.active, cluster.pending))):
            command, more = draw.choice((
                (c.KillJob, {}), (c.RequeueJob, {}), (c.SuspendJob, {"resumes": bool(job.pause.by_hand)}),
                (c.UpdateJob, {"priority": draw.choice((0, UNLIMITED, 5, 0xFFFF0000))}),
                (c.UpdateJob, {"spec_changes": {"time_limit_min": draw.choice((5, 60))}}),
            ))  # fmt: skip
            self._do(command, 0, Target(job.id), **more)

    def _one_of(self, ids):
        return [self.site.job(self.draw.choice(sorted(ids)))] if ids else []

    def _limit(self):
        row = self.site.cluster.registry.association("here", self.draw.choice(("physics", "arts", "root")))
        self._do(c.ChangeRegistry, self.site.cluster.registry.version, (row.with_(limits=self.draw.choice(LIMITS)),))

    def _node(self):
        name = self.draw.choice(("m1", "m2", "g1"))
        state = self.draw.choice(("drain", "down")) if self.site.cluster.nodes[name].is_schedulable else "resume"
        changes = {"features": ("fast",), "weight": self.draw.randint(1, 2)}
        self._do(c.UpdateNode, 0, name, **self.draw.choice(({"state": state, "reason": "so"}, {"changes": changes})))

    def _partition(self):
        changes = self.draw.choice(({"max_time_min": 20}, {"max_time_min": 60}, {"priority_tier": 3}))
        self._do(c.UpdatePartition, 0, self.draw.choice(("debug", "part")), changes=changes)

    def _reserve(self):
        name, flags = self.draw.choice(("r1", "r2")), self.draw.choice(("", "MAINT", "MAGNETIC", "TIME_FLOAT"))
        if name in self.site.cluster.reservations:
            self._do(c.Unreserve, 0, name)
        else:
            self.site.reserve(name, self.draw.choice((0, 900)), 20, f"{flags} IGN_JOBS", nodes="m[2-3]")

"""The seeded story of a queue, at a site whose administrator keeps changing all that he can while jobs run."""

import re

from flurm.bridge import configure
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.jobs import Dependency
from flurm.core.records.record import UNLIMITED
from flurm.core.records.reservations import Wish
from flurm.core.records.steps import StepSpec
from tests.resources.gpu_site import FACTS, FOUND
from tests.scheduling.chance import Story
from tests.scheduling.site import ALICE, config_of

CARDS = "NodeName=g[1-2] Sockets=2 CoresPerSocket=4 RealMemory=1000 Gres=gpu:a:2,gpu:b:2,shard:16,scratch:100"
SMALL = "NodeName=m[1-3] CPUs=4 RealMemory=1000 Features=fast"
SAVING = "ResumeProgram=/up\nSuspendProgram=/down\nResumeTimeout=600\nSuspendTime=100"
SHARED = "PartitionName=shared Nodes=m[2-3]"
VERSIONS = (
    (CARDS, CARDS.partition(" Gres")[0], CARDS.replace("CoresPerSocket=4", "CoresPerSocket=2")),
    (SMALL, f"{SMALL} Sockets=1 CoresPerSocket=2 ThreadsPerCore=2", "NodeName=m[1-3] CPUs=2 RealMemory=300",
        f"NodeName=m3 CPUs=4 RealMemory=1000\n{SMALL.replace('1-3', '1-2')}", f"{SMALL} CoreSpecCount=1"),
    ("NodeName=spare CPUs=8 RealMemory=1000", "NodeName=spare CPUs=8 RealMemory=1000 State=FUTURE", ""),
    ("Licenses=matlab:2", "Licenses=matlab:1", ""),
    ("AccountingStorageTRES=gres/gpu", "AccountingStorageTRES=gres/gpu,gres/gpu:a", ""),
    ("", "AccountingStorageEnforce=limits", "AccountingStorageEnforce=limits,safe", "AccountingStorageEnforce=qos"),
    ("", "PreemptMode=GANG", *(
        f"PreemptType=preempt/{by}\nPreemptMode={mode}"
        for by in ("qos", "partition_prio") for mode in ("REQUEUE", "CANCEL", "SUSPEND,GANG")
    )),
    ("", "PriorityType=priority/basic", "PriorityWeightFairShare=1000\nPriorityWeightAge=100"),
    ("", *(f"SelectTypeParameters={each}" for each in ("CR_Core", "CR_CPU_Memory", "CR_Socket_Memory"))),
    ("", "OverTimeLimit=5", "JobRequeue=0", "DefMemPerCPU=200", "MaxMemPerCPU=150", "EnforcePartLimits=ALL"),
    ("", "", SAVING, f"{SAVING}\nSuspendExcNodes=m[1-3]"),
    ("", "", "PrologSlurmctld=/before\nEpilogSlurmctld=/after"),
    ("PartitionName=high Nodes=m[1-3] PriorityTier=2", "PartitionName=high Nodes=m1,g1", ""),
    (f"{SHARED} OverSubscribe=FORCE:2", SHARED, f"{SHARED},g2 OverSubscribe=FORCE:3",
        f"{SHARED} OverSubscribe=EXCLUSIVE"),
    ("PartitionName=part Nodes=ALL MaxCPUsPerNode=2 GraceTime=30", "PartitionName=part Nodes=ALL QOS=thin", ""),
    ("PartitionName=own Nodes=m1 ExclusiveUser=YES", "PartitionName=own Nodes=m1 State=DOWN"),
)  # fmt: skip
"""Of each part of slurm.conf what it may say; the first has room for every job."""
UPDATES = (
    {"partitions": ("debug",)}, {"partitions": ("shared",)}, {"qos": "urgent"}, {"qos": "thin"}, {"licenses": None},
    {"min_nodes": 2}, {"reservation": "r2"},
)  # fmt: skip
RESERVED = (
    {"node_count": 2}, {"node_count": 1, "flags": ("REPLACE",)}, {"nodes": "spare,m1", "flags": ("IGN_JOBS", "DAILY")},
    {"nodes": "m1,g1", "core_counts": (2, 4), "flags": ("IGN_JOBS",)},
    {"plain": {"licenses": "matlab:1"}, "flags": ("ANY_NODES",)},
    {"nodes": "ALL", "flags": ("PART_NODES", "IGN_JOBS"), "plain": {"partition": "high"}},
)  # fmt: skip


class Upheaval(Story):
    def __init__(self, seed):
        super().__init__(seed)
        self.lines = [self.draw.choice(each) for each in VERSIONS]
        self._events |= {
            self._rewrite: 8, self._schedule: 30, self._step: 4, self._update: 3, self._follow: 3, self._world: 10,
            self._order: 3, self._reserve_otherwise: 2, self._remove: 1,
        }  # fmt: skip
        self._events = {event: weight * self.draw.choice((0.2, 1, 1, 3)) for event, weight in self._events.items()}
        self._changing = self.draw.sample(range(len(VERSIONS)), self.draw.choice((2, 5, len(VERSIONS))))
        self._reconfigure()

    def calm_down(self):
        """All has room again, nothing is reserved, held or stopped by hand, and nodes answer at once."""
        site = self.site
        site._obey = self._obey
        self._answer()
        self.lines = [re.sub(r"Nodes=\S+( MaxCPUsPerNode=2)?", "Nodes=ALL", each[0]) for each in VERSIONS]
        self._reconfigure(keep_changes=False)
        for job in [each for each in site.cluster.jobs.values() if each.spec.reservation]:
            self._do(c.KillJob, 0, Target(job.parts[0] if job.parts else job.id))
        self._world()
        for name in site.cluster.reservations:
            self._do(c.Unreserve, 0, name)
        for name in sorted(site.cluster.nodes):
            self._do(c.UpdateNode, 0, name, state="resume")
            self._register(name)
        for job in sorted(site.cluster.jobs):
            if site.job(job).pause.by_hand:
                self._do(c.SuspendJob, 0, Target(job), resumes=True)
            self._do(c.UpdateJob, 0, Target(job), priority=UNLIMITED)
        for _ in range(5):
            self._world()
            site.wait(10**5)

    def _rewrite(self):
        part = self.draw.choice(self._changing)
        self.lines[part] = self.draw.choice(VERSIONS[part])
        self._reconfigure(keep_changes=self.draw.random() < 0.3)

    def _reconfigure(self, keep_changes=False):
        config = self.site.config = config_of(*self.lines, nodes=1)
        self.site.do(configure.command(config, now_s=self.site.now_s, keep_changes=keep_changes))
        for name, node in sorted(self.site.cluster.nodes.items()):
            if (node.state is NodeState.UNKNOWN or name[0] == "g") and not node.sleep:
                self._register(name)

    def _register(self, name, booted=False):
        node, facts = self.site.cluster.nodes[name], FACTS.with_(boot_s=self.site.now_s + 1) if booted else FACTS
        self._do(c.RegisterNode, name, facts, node.jobs, startup=booted, found=FOUND if node.gres else ())

    def _world(self):
        """Programs end, and nodes that were to boot are there."""
        for number in sorted(self.site.cluster.programs):
            self._do(c.ProgramDone, number, self.draw.choice((0,) * 9 + (256,)))
        for name, node in sorted(self.site.cluster.nodes.items()):
            if node.flags & (NodeFlag.POWERING_UP | NodeFlag.REBOOT_ISSUED):
                self._register(name, booted=True)

    def _schedule(self):
        self.site._schedule()

    def _step(self):
        for job in self._one_of(self.site.cluster.active):
            self._do(c.CreateStep, job.spec.user_id, job.id, StepSpec(num_tasks=1, cpus=1))

    def _update(self):
        for job in self._one_of({*self.site.cluster.active, *self.site.cluster.pending}):
            self._do(c.UpdateJob, 0, Target(job.id), self.draw.choice(UPDATES))

    def _follow(self):
        for other in self._one_of({*self.site.cluster.active, *self.site.cluster.pending}):
            if isinstance(new := self.site.submit(*self._size()), int):
                self._do(c.UpdateJob, 0, Target(new), dependencies=(Dependency("afterany", other.id),))

    def _order(self):
        name = self.draw.choice(sorted(self.site.cluster.nodes))
        match self.draw.choice(("reboot", "power_down", "power_down_force", "power_up", "missing", "future", "resume")):
            case "reboot":
                self._do(c.RebootNodes, 0, name, asap=self.draw.random() < 0.5)
            case "missing":
                self._do(c.NodesMissing, (name,), down=self.draw.random() < 0.5)
            case state:
                self._do(c.UpdateNode, 0, name, state=state)

    def _reserve_otherwise(self):
        name, users = self.draw.choice(("r1", "r2")), {"lists": {"users": ("alice",)}, "uids": {"alice": ALICE}}
        wish = Wish(self.site.now_s, duration_s=1200, **users, **self.draw.choice(RESERVED))
        self._do(c.Reserve, 0, name, wish, name not in self.site.cluster.reservations)

    def _remove(self):
        """A partition; or a QOS goes, or comes back."""
        registry, name = self.site.cluster.registry, self.draw.choice(("high", "part", "thin", "urgent"))
        if name in registry.qos:
            self._do(
                c.ChangeRegistry, registry.version, (registry.qos[name].with_(deleted=not registry.qos[name].deleted),)
            )
        else:
            self._do(c.DeletePartition, 0, name)

"""A seeded random workload in which the administrator keeps changing the cluster while jobs run."""

import re

from flurm.bridge import configure
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.jobs import Dependency
from flurm.core.records.record import UNLIMITED
from flurm.core.records.reservations import ReservationRequest
from flurm.core.records.steps import StepSpec
from tests.support.resources.gpu_site import DETECTED, FACTS
from tests.support.scheduling.random_workload import RandomWorkload
from tests.support.scheduling.site import ALICE, load_config

GPU_NODES = "NodeName=g[1-2] Sockets=2 CoresPerSocket=4 RealMemory=1000 Gres=gpu:a:2,gpu:b:2,shard:16,scratch:100"
SMALL_NODES = "NodeName=m[1-3] CPUs=4 RealMemory=1000 Features=fast"
POWER_SAVING = "ResumeProgram=/up\nSuspendProgram=/down\nResumeTimeout=600\nSuspendTime=100"
SHARED_PARTITION = "PartitionName=shared Nodes=m[2-3]"
CONFIG_VARIANTS = (
    (GPU_NODES, GPU_NODES.partition(" Gres")[0], GPU_NODES.replace("CoresPerSocket=4", "CoresPerSocket=2")),
    (SMALL_NODES, f"{SMALL_NODES} Sockets=1 CoresPerSocket=2 ThreadsPerCore=2", "NodeName=m[1-3] CPUs=2 RealMemory=300",
        f"NodeName=m3 CPUs=4 RealMemory=1000\n{SMALL_NODES.replace('1-3', '1-2')}", f"{SMALL_NODES} CoreSpecCount=1"),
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
    ("", "", POWER_SAVING, f"{POWER_SAVING}\nSuspendExcNodes=m[1-3]"),
    ("", "", "PrologSlurmctld=/before\nEpilogSlurmctld=/after"),
    ("PartitionName=high Nodes=m[1-3] PriorityTier=2", "PartitionName=high Nodes=m1,g1", ""),
    (f"{SHARED_PARTITION} OverSubscribe=FORCE:2", SHARED_PARTITION, f"{SHARED_PARTITION},g2 OverSubscribe=FORCE:3",
        f"{SHARED_PARTITION} OverSubscribe=EXCLUSIVE"),
    ("PartitionName=part Nodes=ALL MaxCPUsPerNode=2 GraceTime=30", "PartitionName=part Nodes=ALL QOS=thin", ""),
    ("PartitionName=own Nodes=m1 ExclusiveUser=YES", "PartitionName=own Nodes=m1 State=DOWN"),
)  # fmt: skip
"""The alternatives for each section of slurm.conf. With the first of each, every job fits."""
JOB_UPDATES = (
    {"partitions": ("debug",)}, {"partitions": ("shared",)}, {"qos": "urgent"}, {"qos": "thin"}, {"licenses": None},
    {"min_nodes": 2}, {"reservation": "r2"},
)  # fmt: skip
RESERVATION_OPTIONS = (
    {"node_count": 2}, {"node_count": 1, "flags": ("REPLACE",)}, {"nodes": "spare,m1", "flags": ("IGN_JOBS", "DAILY")},
    {"nodes": "m1,g1", "core_counts": (2, 4), "flags": ("IGN_JOBS",)},
    {"plain": {"licenses": "matlab:1"}, "flags": ("ANY_NODES",)},
    {"nodes": "ALL", "flags": ("PART_NODES", "IGN_JOBS"), "plain": {"partition": "high"}},
)  # fmt: skip


class ReconfiguringWorkload(RandomWorkload):
    """A random workload that adds reconfigurations, power events, steps and deletions."""

    def __init__(self, seed):
        super().__init__(seed)
        self.lines = [self.rng.choice(variants) for variants in CONFIG_VARIANTS]
        self._event_weights |= {
            self._change_config: 8,
            self._schedule: 30,
            self._create_step: 4,
            self._update_job: 3,
            self._submit_dependent: 3,
            self._finish_scripts_and_boots: 10,
            self._change_node_state: 3,
            self._set_special_reservation: 2,
            self._delete_partition_or_qos: 1,
        }
        self._event_weights = {
            event: weight * self.rng.choice((0.2, 1, 1, 3)) for event, weight in self._event_weights.items()
        }
        self._mutable_sections = self.rng.sample(
            range(len(CONFIG_VARIANTS)), self.rng.choice((2, 5, len(CONFIG_VARIANTS)))
        )
        self._reconfigure()

    def restore_and_drain(self):
        """Remove every obstacle to scheduling and let the remaining jobs finish.

        This restores the full configuration, resumes nodes and jobs, releases holds, deletes reservations and makes
        nodes respond immediately.
        """
        site = self.site
        site._simulate_effects = self._execute_effects
        self._flush_effects()
        self.lines = [re.sub(r"Nodes=\S+( MaxCPUsPerNode=2)?", "Nodes=ALL", item[0]) for item in CONFIG_VARIANTS]
        self._reconfigure(keep_changes=False)
        for job in [item for item in site.cluster.jobs.values() if item.spec.reservation]:
            self._apply(c.KillJob, 0, Target(job.het_components[0] if job.het_components else job.id))
        self._finish_scripts_and_boots()
        for name in site.cluster.reservations:
            self._apply(c.DeleteReservation, 0, name)
        for name in sorted(site.cluster.nodes):
            self._apply(c.UpdateNode, 0, name, state="resume")
            self._register(name)
        for job in sorted(site.cluster.jobs):
            if site.job(job).suspension.is_manual:
                self._apply(c.SuspendJob, 0, Target(job), resumes=True)
            self._apply(c.UpdateJob, 0, Target(job), priority=UNLIMITED)
        for _ in range(5):
            self._finish_scripts_and_boots()
            site.wait(10**5)

    def _change_config(self):
        section = self.rng.choice(self._mutable_sections)
        self.lines[section] = self.rng.choice(CONFIG_VARIANTS[section])
        self._reconfigure(keep_changes=self.rng.random() < 0.3)

    def _reconfigure(self, keep_changes=False):
        config = self.site.config = load_config(*self.lines, nodes=1)
        self.site.execute(configure.build_configure_command(config, now_s=self.site.now_s, keep_changes=keep_changes))
        for name, node in sorted(self.site.cluster.nodes.items()):
            if (node.state is NodeState.UNKNOWN or name[0] == "g") and not node.sleep:
                self._register(name)

    def _register(self, name, booted=False):
        node, facts = self.site.cluster.nodes[name], FACTS.with_(boot_s=self.site.now_s + 1) if booted else FACTS
        self._apply(c.RegisterNode, name, facts, node.jobs, startup=booted, reported_gres=DETECTED if node.gres else ())

    def _finish_scripts_and_boots(self):
        """Finish all pending scripts and register the nodes that are booting."""
        for number in sorted(self.site.cluster.programs):
            self._apply(c.ProgramDone, number, self.rng.choice((0,) * 9 + (256,)))
        for name, node in sorted(self.site.cluster.nodes.items()):
            if node.flags & (NodeFlag.POWERING_UP | NodeFlag.REBOOT_ISSUED):
                self._register(name, booted=True)

    def _schedule(self):
        self.site._schedule()

    def _create_step(self):
        for job in self._sample_job(self.site.cluster.active):
            self._apply(c.CreateStep, job.spec.user_id, job.id, StepSpec(num_tasks=1, cpus=1))

    def _update_job(self):
        for job in self._sample_job({*self.site.cluster.active, *self.site.cluster.pending}):
            self._apply(c.UpdateJob, 0, Target(job.id), self.rng.choice(JOB_UPDATES))

    def _submit_dependent(self):
        for other in self._sample_job({*self.site.cluster.active, *self.site.cluster.pending}):
            if isinstance(new := self.site.submit(*self._random_job_args()), int):
                self._apply(c.UpdateJob, 0, Target(new), dependencies=(Dependency("afterany", other.id),))

    def _change_node_state(self):
        name = self.rng.choice(sorted(self.site.cluster.nodes))
        match self.rng.choice(("reboot", "power_down", "power_down_force", "power_up", "missing", "future", "resume")):
            case "reboot":
                self._apply(c.RebootNodes, 0, name, asap=self.rng.random() < 0.5)
            case "missing":
                self._apply(c.NodesMissing, (name,), down=self.rng.random() < 0.5)
            case state:
                self._apply(c.UpdateNode, 0, name, state=state)

    def _set_special_reservation(self):
        name, users = self.rng.choice(("r1", "r2")), {"lists": {"users": ("alice",)}, "uids": {"alice": ALICE}}
        request = ReservationRequest(self.site.now_s, duration_s=1200, **users, **self.rng.choice(RESERVATION_OPTIONS))
        self._apply(c.SetReservation, 0, name, request, name not in self.site.cluster.reservations)

    def _delete_partition_or_qos(self):
        """Delete a partition, or delete or restore a QOS."""
        registry, name = self.site.cluster.registry, self.rng.choice(("high", "part", "thin", "urgent"))
        if name in registry.qos:
            self._apply(
                c.ChangeRegistry, registry.version, (registry.qos[name].with_(deleted=not registry.qos[name].deleted),)
            )
        else:
            self._apply(c.DeletePartition, 0, name)

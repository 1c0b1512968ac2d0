"""The nodes, users, accounts and Slurm configuration of the site, which are the same for both sides."""

from collections import defaultdict
from pathlib import Path

from bench.site_load.options import Options
from protocol.hostlist import fold

CONTROLLER_PORT, NODE_PORT, DBD_PORT, REAL_NODE_PORT, HTTP_PORT = 6817, 6818, 6819, 6820, 9090
CORES, MEMORY_MIB, GPUS, NODES_PER_SWITCH = 64, 256_000, 8, 32
FIRST_UID, USERS_GID, USERS_PER_GROUP = 20_000, 20_000, 50
MAX_MINUTES = {"cpu": 2880, "short": 240, "gpu": 2880}
"""MaxTime of the partitions that the workload uses."""
_SITE_POLICY = """TopologyPlugin=topology/tree PriorityType=priority/multifactor PriorityWeightFairShare=100000
    PriorityWeightAge=10000 PriorityWeightJobSize=10000"""
_THROUGHPUT_POLICY = "TopologyPlugin=topology/none PriorityType=priority/basic MinJobAge=10 SlurmctldDebug=error"
"""The settings with which slurmctld runs short jobs fastest, except that accounting stays on."""


class Site:
    """The layout of the site.

    The workload runs on the CPU and GPU nodes. Two small partitions measure latency: `full` always has pending jobs,
    and `debug` always has free cores. All these nodes are emulated. One more node, `real`, has a real daemon.
    """

    def __init__(self, options: Options, stage: str = "site") -> None:
        self.options, self._stage = options, stage
        self.gpu_nodes = [f"g{n:04}" for n in range(options.nodes // 10)]
        self.cpu_nodes = [f"c{n:04}" for n in range(options.nodes - len(self.gpu_nodes))]
        self.full_nodes = [f"f{n:02}" for n in range(12)]
        self.debug_nodes = [f"d{n}" for n in range(4)]
        self.workload_nodes = frozenset(self.cpu_nodes + self.gpu_nodes)
        names = self.cpu_nodes + self.gpu_nodes + self.full_nodes + self.debug_nodes
        self.addresses = {name: f"127.1.{n // 250}.{n % 250 + 1}" for n, name in enumerate(names)}

    def accounts_of(self, user: int) -> list[str]:
        """Return a user's accounts, which all members of the user's group share."""
        count = max(self.options.associations // self.options.users, 1)
        return [f"a{user // USERS_PER_GROUP}x{n}" for n in range(count)]

    def slurm_conf(self, directory: Path, controllers: int, accounting_port: int, sched_min_interval: int) -> str:
        """Return the contents of slurm.conf."""
        lines = [f"SlurmctldHost=ctl{n}(127.0.0.{n})" for n in range(1, controllers + 1)]
        policy, scheduler = _SITE_POLICY, f"{self.options.scheduler},sched_min_interval={sched_min_interval}"
        if self._stage == "throughput":
            policy, scheduler = _THROUGHPUT_POLICY, self.options.throughput_scheduler
        lines += f"""
            ClusterName=site SlurmUser=root SlurmctldPort={CONTROLLER_PORT} SlurmdPort={NODE_PORT}
            StateSaveLocation={directory}/state SlurmdSpoolDir={directory}/spool MailProg=/bin/true MpiDefault=none
            ProctrackType=proctrack/linuxproc TaskPlugin=task/none JobAcctGatherType=jobacct_gather/linux
            SlurmdParameters=config_overrides ReturnToService=2 MaxJobCount={max(500_000, 2 * self.options.jobs)}
            SelectType=select/cons_tres SelectTypeParameters=CR_Core_Memory DefMemPerCPU=2000 GresTypes=gpu
            SchedulerType=sched/backfill SchedulerParameters={scheduler} {policy}
            AccountingStorageType=accounting_storage/slurmdbd
            AccountingStorageHost=127.0.0.1 AccountingStoragePort={accounting_port} AccountingStorageTRES=gres/gpu
            AccountingStorageEnforce=associations,limits,qos""".split()
        lines += [
            *self._node_lines(),
            f"PartitionName=cpu Nodes={fold(self.cpu_nodes)} MaxTime={MAX_MINUTES['cpu']} Default=YES",
            f"PartitionName=short Nodes={fold(self.cpu_nodes)} MaxTime={MAX_MINUTES['short']}",
            f"PartitionName=gpu Nodes={fold(self.gpu_nodes)} MaxTime={MAX_MINUTES['gpu']}",
            f"PartitionName=wide Nodes={fold(self.cpu_nodes + self.gpu_nodes)} MaxTime=2-0",
            f"PartitionName=full Nodes={fold(self.full_nodes)} PriorityTier=2",
            f"PartitionName=debug Nodes={fold(self.debug_nodes)} PriorityTier=2",
            "PartitionName=real Nodes=real",
        ]
        return "\n".join([*lines, *self.options.conf, ""])

    def _node_lines(self) -> list[str]:
        # Nodes are declared in ranges, because every client parses slurm.conf.
        ranges = defaultdict(list)
        for n, (name, address) in enumerate(self.addresses.items()):
            feature = "old" if n < len(self.cpu_nodes) / 3 else "new"
            extra = f"Gres=gpu:a100:{GPUS}" if has_gpus(name) else f"Feature={feature}"
            ranges[extra, name[0], address.rpartition(".")[0]].append(name)
        lines = []
        for (extra, _, subnet), names in ranges.items():
            first, last = (self.addresses[names[n]].rpartition(".")[2] for n in (0, -1))
            lines.append(f"NodeName={fold(names)} NodeAddr={subnet}.[{first}-{last}] {_hardware(CORES)} {extra}")
        # The real node's extra cores are for the job in which srun runs.
        real = f"NodeName=real NodeHostname=ctl1 NodeAddr=127.0.0.1 Port={REAL_NODE_PORT} {_hardware(CORES + 2)}"
        return [*lines, real]

    def topology_conf(self) -> str:
        """Return the contents of topology.conf, a tree with two levels."""
        names = [*self.addresses, "real"]
        leaves = [names[n : n + NODES_PER_SWITCH] for n in range(0, len(names), NODES_PER_SWITCH)]
        lines = [f"SwitchName=s{n} Nodes={fold(leaf)}\n" for n, leaf in enumerate(leaves)]
        return "".join(lines) + f"SwitchName=top Switches=s[0-{len(leaves) - 1}]\n"


def has_gpus(node: str) -> bool:
    """Return whether the node with this name has GPUs."""
    return node.startswith("g")


def _hardware(cores: int) -> str:
    return f"Sockets=2 CoresPerSocket={cores // 2} ThreadsPerCore=1 RealMemory={MEMORY_MIB}"

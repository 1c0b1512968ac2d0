"""An in-memory test cluster configured from slurm.conf lines, with a virtual clock."""

import tempfile
from pathlib import Path

from flurm.bridge import configure
from flurm.config import Config, Machine, load
from flurm.core import commands as c
from flurm.core.jobs.timers import DueWork, find_due_work
from flurm.core.records.nodes import NodeFacts
from tests.support.core.world import EMPTY_CLUSTER, World
from tests.support.identities import SLURM_USER_LINE

BASE_CONF = """\
SlurmctldHost=ctl
NodeName=n[1-2] CPUs=2 RealMemory=1000
PartitionName=debug Nodes=ALL Default=YES MaxTime=60
"""


def load_config(*lines: str) -> Config:
    """Load a slurm.conf with two nodes, one partition and the given extra lines."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "slurm.conf")
        path.write_text(BASE_CONF + SLURM_USER_LINE + "\n".join([*lines, ""]))
        return load(None, machine=Machine(hostname="ctl"), overrides={"slurm_conf": str(path)})


class ConfiguredSite(World):
    """A `World` configured from slurm.conf lines, with all of its nodes registered."""

    def __init__(self, *lines: str) -> None:
        self.config = load_config(*lines)
        self.cluster, self.now_s, self.log, self.effects = EMPTY_CLUSTER, 1000, [], ()
        self.do(configure.build_configure_command(self.config, now_s=self.now_s, keep_changes=False))
        for node in self.cluster.nodes.values():
            facts = NodeFacts(cpus=node.cpus, real_memory_mib=node.real_memory_mib, tmp_disk_mib=node.tmp_disk_mib)
            self.do(c.RegisterNode(now_s=self.now_s, name=node.name, facts=facts))

    def nodes_of(self, job_id: int) -> list[str]:
        """Return the names of the nodes allocated to a job."""
        allocation = self.job(job_id).allocation
        return self.cluster.names_in(allocation.node_mask) if allocation else []

    def due_after(self, minutes: float) -> DueWork:
        """Return the timed actions that will be due in `minutes`, without advancing the clock."""
        return find_due_work(self.cluster, round(self.now_s + 60 * minutes))

"""A virtual-time cluster whose nodes g1 and g2 have two sockets, each with four cores and two GPUs."""

from flurm.core import commands as c
from flurm.core.effects import StepCreated
from flurm.core.records.gres import Device
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.steps import StepSpec
from tests.support.scheduling.site import SchedulingSite

GPUS = tuple(Device("gpu", n, "ab"[n // 2], cores=0xF << 4 * (n // 2)) for n in range(4))
DETECTED = (*GPUS, *(grant.with_(name="shard", count=4) for grant in GPUS), Device("scratch", count=100))
FACTS = NodeFacts(cpus=8, real_memory_mib=1000, is_flurm=True)


class GpuSite(SchedulingSite):
    """A scheduling test cluster with the GPU nodes g1 and g2 registered."""

    def __init__(self, *lines, gres="Gres=gpu:a:2,gpu:b:2,shard:16,scratch:100", detected=DETECTED, policies=()):
        nodes = f"NodeName=g[1-2] Sockets=2 CoresPerSocket=4 RealMemory=1000 {gres}"
        super().__init__("AccountingStorageTRES=gres/gpu", nodes, *lines, nodes=1, policies=policies)
        self.gpu = self.cluster.registry.tres["gres/gpu"].id
        for name in ("g1", "g2"):
            self.register(name, detected)

    def register(self, name, detected):
        """Register a node with the given detected devices, run the scheduler and return the node."""
        command = c.RegisterNode(name, FACTS, self.cluster.nodes[name].jobs, reported_gres=detected, now_s=self.now_s)
        self.execute(c.decode(c.encode(command)))
        self.wait()
        return self.cluster.nodes[name]

    def run_gres(self, text, *size, on="g1", **spec):
        """Submit a job that requests the GRES `text` on node `on`, run the scheduler and return the job ID."""
        return self.run(*size, tres_per_node=f"gres/{text}", required_nodes=on, **spec)

    def gres_indexes(self, job_id):
        """Return the indexes of the devices allocated to a job."""
        return [grant.index for grant in self.job(job_id).allocation.gres]

    def create_step(self, job_id, **spec):
        """Create a step and return it, or return the error code if it is rejected."""
        user_id = self.job(job_id).spec.user_id
        reply = self.execute(c.CreateStep(now_s=self.now_s, user_id=user_id, job_id=job_id, spec=StepSpec(**spec)))
        return self.cluster.steps[job_id].find(reply.step_id) if isinstance(reply, StepCreated) else reply.code

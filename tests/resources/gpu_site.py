"""A site on virtual time whose nodes g1 and g2 have two sockets of four cores, with two cards at each."""

from flurm.core import commands as c
from flurm.core.effects import StepCreated
from flurm.core.records.gres import Device
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.steps import StepSpec
from tests.scheduling.site import Site

CARDS = tuple(Device("gpu", n, "ab"[n // 2], cores=0xF << 4 * (n // 2)) for n in range(4))
FOUND = (*CARDS, *(each.with_(name="shard", count=4) for each in CARDS), Device("scratch", count=100))
FACTS = NodeFacts(cpus=8, real_memory_mib=1000, is_flurm=True)


class GpuSite(Site):
    def __init__(self, *lines, gres="Gres=gpu:a:2,gpu:b:2,shard:16,scratch:100", found=FOUND):
        nodes = f"NodeName=g[1-2] Sockets=2 CoresPerSocket=4 RealMemory=1000 {gres}"
        super().__init__("AccountingStorageTRES=gres/gpu", nodes, *lines, nodes=1)
        self.gpu = self.cluster.registry.tres["gres/gpu"].id
        for name in ("g1", "g2"):
            self.register(name, found)

    def register(self, name, found):
        told = c.RegisterNode(name, FACTS, self.cluster.nodes[name].jobs, found=found, now_s=self.now_s)
        self.do(c.decode(c.encode(told)))
        self.wait()
        return self.cluster.nodes[name]

    def gres(self, text, *size, on="g1", **more):
        return self.run(*size, tres_per_node=f"gres/{text}", required_nodes=on, **more)

    def cards(self, job_id):
        return [each.index for each in self.job(job_id).allocation.gres]

    def step(self, job_id, **spec):
        """The step, or the refusal."""
        user_id = self.job(job_id).spec.user_id
        reply = self.do(c.CreateStep(now_s=self.now_s, user_id=user_id, job_id=job_id, spec=StepSpec(**spec)))
        return self.cluster.steps[job_id].find(reply.step_id) if isinstance(reply, StepCreated) else reply.code

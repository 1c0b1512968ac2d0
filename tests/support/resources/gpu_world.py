"""An in-memory cluster with GPUs, whose leader gets samples and acts on them in virtual time."""

from collections import Counter

import msgspec
from msgspec.structs import replace

from flurm.bridge.gpus.decisions import GpuJudge
from flurm.bridge.gpus.samples import GpuSampleTable
from flurm.core import commands as c
from flurm.core.records.gres import Device
from flurm.core.records.nodes import NodeFacts
from protocol.constants import MessageType
from protocol.gpu_samples import GpuInfo, GpuReport, GpuSample, OutsideProcess
from protocol.messages import ForwardData
from tests.support.bridge.request_helpers import CONFIG, dispatch_request, make_request_context
from tests.support.core.world import World

INTERVAL_S, TIMEOUT_S = 10, 600
PYTHON = OutsideProcess(4242, "python", 2000, "dave")
TWO_GPUS = (Device("gpu", 0, "a100"), Device("gpu", 1, "a100"))


def sample(index: int, percent: int | None = 0, *outside: OutsideProcess) -> GpuSample:
    """Return a sample of a 40 GiB GPU with 300 MiB in use."""
    return GpuSample(index, percent, percent, 300, 40960, outside)


class GpuWorld(World):
    """Nodes that each have `devices`, with `idle_gpu_timeout` and `avoid_occupied_gpus` on."""

    def __init__(self, nodes: int = 1, devices: tuple[Device, ...] = TWO_GPUS, **config: object) -> None:
        super().__init__(nodes=nodes, cpus=4)
        self.config = replace(CONFIG, **{"idle_gpu_timeout": "10m", "avoid_occupied_gpus": True, **config})
        self._sequences = Counter[str]()
        facts = NodeFacts(cpus=4, real_memory_mib=1000, is_flurm=True)
        for name in self.cluster.node_order:
            self.do(c.RegisterNode(now_s=self.now_s, name=name, facts=facts, jobs=(), reported_gres=devices))
        self.change_leader()

    def change_leader(self) -> None:
        """Forget everything that is not in the log."""
        self.samples = GpuSampleTable()
        self.judge = GpuJudge(self.samples, self.now_s)

    def ask(self, address: str, data: bytes = b"", uid: int = 0):
        """Send one of FLURM's own requests to the leader."""
        context = make_request_context(uid, state=self.cluster, config=self.config)
        context.now_s, context.gpu_samples = self.now_s, self.samples
        return dispatch_request(MessageType.REQUEST_FORWARD_DATA, ForwardData(address, len(data), data), context)

    def report(self, *samples: GpuSample, seconds: int = INTERVAL_S, node: str = "n1", is_lost: bool = False) -> None:
        """Let a node send these samples at every interval for some time."""
        for _ in range(seconds // INTERVAL_S):
            self.now_s += INTERVAL_S
            self.send(*samples, node=node, is_lost=is_lost)
            self.decide()

    def send(self, *samples: GpuSample, node: str = "n1", is_lost: bool = False) -> None:
        """Send one report now."""
        self._sequences[node] += 1
        if not is_lost:
            self.ask("/dev/null/flurm-gpusamples", msgspec.json.encode(GpuReport(node, self._sequences[node], samples)))

    def decide(self) -> None:
        """Commit the leader's decisions about all nodes."""
        for command in self.judge.decide(self.cluster, self.config, self.cluster.node_order, self.now_s):
            self.do(command)

    def listing(self, uid: int = 0) -> list[GpuInfo]:
        """Return the GPUs as a user gets them."""
        kind, body = self.ask("/dev/null/flurm-gpus", uid=uid)
        assert kind is MessageType.RESPONSE_BATCH_SCRIPT
        return msgspec.json.decode(body.data, type=list[GpuInfo])

"""A cluster with four CLOUD nodes, on the tests' own clock; programs end when a test says so."""

from __future__ import annotations

from flurm.bridge import configure
from flurm.bridge.shown.nodes import state_word
from flurm.bridge.states import node_state, with_use
from flurm.core import commands as c
from flurm.core.effects import Reply
from flurm.core.jobs.deadlines import due
from flurm.core.records.nodes import Node, NodeFacts
from tests.core.site import Site, configured
from tests.core.world import EMPTY, ROOT

SAVING = ("ResumeProgram=/up", "SuspendProgram=/down", "ResumeFailProgram=/fail", "SuspendTime=100")
CLOUD = ("NodeName=c[1-4] CPUs=2 RealMemory=1000 State=CLOUD", "PartitionName=cloud Nodes=c[1-4] MaxTime=60")


class Cloud(Site):
    """n1 and n2 are up and in the partition debug with all the others; c1 to c4 are also in the partition cloud."""

    def __init__(self, *lines: str) -> None:
        self.cluster, self.now_s, self.log, self.effects = EMPTY, 1000, [], ()
        self.configure(*SAVING, *lines)
        for name in ("n1", "n2"):
            self.comes(name)

    def configure(self, *lines: str) -> None:
        """Have these lines be the configuration."""
        self.config = configured("DefMemPerCPU=100", *CLOUD, *lines)
        self.do(configure.command(self.config, now_s=self.now_s, keep_changes=False))

    def comes(self, name: str, cpus: int = 2, **more: object) -> None:
        """Its daemon registers."""
        facts = NodeFacts(cpus=cpus, real_memory_mib=1000)
        assert self.do(c.RegisterNode(now_s=self.now_s, name=name, facts=facts).with_(**more))

    def place(self, nodes: str, **asked: object) -> int:
        """Submit a job for these nodes, and have them given to it."""
        job = self.submit(required_nodes=nodes, **asked)
        assert self.schedule() == [job], self.job(job)
        return job

    def after(self, seconds: int = 0, *, ending: bool = True) -> list[str]:
        """Let time pass and do all that is due; the programs that are begun, which end well unless they are to hang."""
        self.now_s += seconds
        begun: list[str] = []
        for _ in range(10):
            first, commands = self.cluster.next_program, list(due(self.cluster, self.now_s).commands(self.now_s))
            if not commands:
                return begun
            for command in commands:
                self.do(command)
            for run in map(self.cluster.programs.__getitem__, range(first, self.cluster.next_program)):
                begun.append(" ".join((*run.programs, *run.arguments)))
                if ending:
                    self.do(c.ProgramDone(now_s=self.now_s, id=run.id))
        raise AssertionError(f"always due: {commands}")

    def order(self, names: str, state: str, user: int = ROOT, reason: str | None = None) -> Reply:
        """scontrol update nodename= state=."""
        return self.do(c.UpdateNode(now_s=self.now_s, user_id=user, names=names, state=state, reason=reason))

    def shown(self, *names: str) -> str:
        """The states of nodes, as sinfo -o %t has them."""
        return " ".join(_as_shown(self.node(name)) for name in names)


def _as_shown(node: Node) -> str:
    return node_state(with_use(state_word(node), node.used.cpus, node.cpus), compact=True).lower()

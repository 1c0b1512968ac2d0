"""An in-memory cluster with four cloud nodes, in which the test controls time and when programs end."""

from flurm.bridge import configure
from flurm.bridge.info.nodes import wire_node_state
from flurm.core import commands as c
from flurm.core.effects import Reply
from flurm.core.jobs.timers import find_due_work
from flurm.core.records.nodes import Node, NodeFacts
from flurm.slurm.state_names import format_node_state, with_cpu_usage
from tests.support.core.configured_site import ConfiguredSite, load_config
from tests.support.core.world import EMPTY_CLUSTER, ROOT

POWER_SAVING = ("ResumeProgram=/up", "SuspendProgram=/down", "ResumeFailProgram=/fail", "SuspendTime=100")
CLOUD_NODES = ("NodeName=c[1-4] CPUs=2 RealMemory=1000 State=CLOUD", "PartitionName=cloud Nodes=c[1-4] MaxTime=60")


class CloudSite(ConfiguredSite):
    """A test cluster with power saving, running nodes n1 and n2, and cloud nodes c1 to c4.

    All nodes are in partition `debug`. The cloud nodes are also in partition `cloud`.
    """

    def __init__(self, *lines: str) -> None:
        self.cluster, self.now_s, self.log, self.effects = EMPTY_CLUSTER, 1000, [], ()
        self.configure(*POWER_SAVING, *lines)
        for name in ("n1", "n2"):
            self.boot_node(name)

    def configure(self, *lines: str) -> None:
        """Reconfigure with the node definitions plus these lines."""
        self.config = load_config("DefMemPerCPU=100", *CLOUD_NODES, *lines)
        self.do(configure.build_configure_command(self.config, now_s=self.now_s, keep_changes=False))

    def boot_node(self, name: str, cpus: int = 2, **fields: object) -> None:
        """Register a node as its daemon would after booting."""
        facts = NodeFacts(cpus=cpus, real_memory_mib=1000)
        assert self.do(c.RegisterNode(now_s=self.now_s, name=name, facts=facts).with_(**fields))

    def allocate(self, nodes: str, **options: object) -> int:
        """Submit and schedule a job on the given nodes, and return its ID."""
        job = self.submit(required_nodes=nodes, **options)
        assert self.schedule() == [job], self.job(job)
        return job

    def advance(self, seconds: int = 0, *, finish_programs: bool = True) -> list[str]:
        """Advance the clock, run all due actions and return the command lines of the programs started.

        The programs succeed immediately unless `finish_programs` is False.
        """
        self.now_s += seconds
        started: list[str] = []
        for _ in range(10):
            first, commands = (
                self.cluster.next_program,
                list(find_due_work(self.cluster, self.now_s).commands(self.now_s)),
            )
            if not commands:
                return started
            for command in commands:
                self.do(command)
            for run in map(self.cluster.programs.__getitem__, range(first, self.cluster.next_program)):
                started.append(" ".join((*run.programs, *run.arguments)))
                if finish_programs:
                    self.do(c.ProgramDone(now_s=self.now_s, id=run.id))
        raise AssertionError(f"always due: {commands}")

    def set_node_state(self, names: str, state: str, user: int = ROOT, reason: str | None = None) -> Reply:
        """Apply `scontrol update nodename=NAMES state=STATE`."""
        return self.do(c.UpdateNode(now_s=self.now_s, user_id=user, names=names, state=state, reason=reason))

    def node_states(self, *names: str) -> str:
        """Return the states of nodes as `sinfo -o %t` prints them, separated by spaces."""
        return " ".join(_format_state(self.node(name)) for name in names)


def _format_state(node: Node) -> str:
    return format_node_state(with_cpu_usage(wire_node_state(node), node.used.cpus, node.cpus), compact=True).lower()

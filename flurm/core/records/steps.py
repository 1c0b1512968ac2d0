"""What a step is: the tasks that one `srun` runs in the allocation of a job, and what of it they hold meanwhile.

A job's steps are one record of `Cluster.steps`, under the job's id. It is there from its first step on until the job
leaves its nodes; steps that have ended are no longer in it. The script itself is no step here: it is the job's.

A step names its nodes by name, since nodes may get other numbers while it runs.

`srun a : b` in a job that has no parts itself makes a step of parts, `12.3+0` and `12.3+1`, each on nodes of its own.
Here every part is a step like any other, whose id has the part above the 32 bits of the number that they share. Only
who looks for a step that a user has named needs to know that (`means`).
"""

from flurm.core.records.bits import EMPTY, Mask, keep_mask
from flurm.core.records.gres import Grants
from flurm.core.records.record import Record
from flurm.core.records.resources import NOTHING, Resources
from flurm.core.records.used import NOTHING_USED, Used

INTERACTIVE = 0xFFFFFFFA
"""The id of the step in which salloc has its shell (LaunchParameters=use_interactive_step)."""
_NUMBER_BITS = 32


def id_of(number: int, part: int | None) -> int:
    """The id of a step, or of one of its parts."""
    return number if part is None else (part + 1) << _NUMBER_BITS | number


def number_of(step_id: int) -> int:
    """What all parts of a step have in common."""
    return step_id & ((1 << _NUMBER_BITS) - 1)


def part_of(step_id: int) -> int | None:
    """Counted from 0; None for a whole step."""
    return (step_id >> _NUMBER_BITS) - 1 if step_id >> _NUMBER_BITS else None


def means(named: int, step_id: int) -> bool:
    """Whether who names the one means the other: a number stands for all parts, and a whole step is its first part."""
    return named in (step_id, number_of(step_id)) or (part_of(step_id) is None and named == id_of(step_id, 0))


class Srun(Record, frozen=True):
    """Who asks for a step, and where he hears of it."""

    host: str | None = None
    pid: int = 0
    address: str = ""
    """Where the request came from."""
    port: int = 0
    """0: he hears of nothing."""
    protocol_version: int = 0


class StepSpec(Record, frozen=True):
    """What a step is to have."""

    srun: Srun = Srun()
    name: str | None = None
    num_tasks: int = 1
    cpus: int = 1
    """For all tasks together."""
    min_nodes: int = 1
    max_nodes: int = 1
    required_nodes: str | None = None
    excluded_nodes: str | None = None
    features: str | None = None
    first_node: int | None = None
    """Of the job's nodes only those from this one on, in their order (--relative); None: those without a step first."""
    whole_nodes: bool = False
    """All that the job has of its nodes, and not just as many CPUs as its tasks want (--exact)."""
    overlap: bool = False
    """It may have what other steps have, and they what it has."""
    external: bool = False
    """It launches what others run (mpirun's daemons), and has nothing of its own: it overlaps with everybody."""
    interactive: bool = False
    """It is the shell of salloc: external, and without a number."""
    threads_per_core: int | None = None
    """CPUs of a core that its tasks may use; None: all."""
    tasks_per_core: int | None = None
    overcommit: bool = False
    """There may be more tasks than CPUs."""
    memory_per_node_mib: int | None = None
    memory_per_cpu_mib: int | None = None
    """Neither: it may use the job's memory, and keeps none of it from others."""
    distribution: int = 0
    """As --distribution travels: the lowest four bits say how tasks are dealt to nodes."""
    plane_size: int = 0
    immediate: bool = False
    """It does not wait."""
    outlives_nodes: bool = False
    """Its other tasks go on when one of its nodes fails, if its job does (--no-kill)."""
    time_limit_min: int | None = None
    """Minutes from its start; None: as long as its job."""
    network: str | None = None
    container: str | None = None
    """The nodes run it, and find it in what srun tells them."""
    submit_line: str | None = None
    cpu_freq_min: int | None = None
    cpu_freq_max: int | None = None
    cpu_freq_governor: int | None = None
    orders: tuple[str, ...] = ()
    """Of a step that no srun attends: the digests under which is kept what it runs."""
    tres_per_job: str | None = None
    """For all of the step. These are named as a job's, see `flurm.core.places.asks`."""
    tres_per_node: str | None = None
    tres_per_socket: str | None = None
    tres_per_task: str | None = None
    cpus_per_tres: str | None = None
    mem_per_tres: str | None = None
    ntasks_per_tres: int | None = None


class StepShare(Record, frozen=True):
    """What a step has on one node."""

    node: str
    cores: Mask
    held: Resources = NOTHING
    tasks: int = 1
    gres: Grants = ()

    def __post_init__(self) -> None:
        if type(self.cores) is not Mask:
            keep_mask(self, "cores")


class Step(Record, frozen=True):
    """A step that runs, or is about to."""

    id: int
    spec: StepSpec
    """Without the lists of nodes that decided its place, but for one that says where each task is."""
    shares: tuple[StepShare, ...]
    """One for each of its nodes, in the order of the job's."""
    start_s: int = 0
    ended: Mask = EMPTY
    """Those of its nodes, by their place in `shares`, on which its tasks are over."""
    exit_status: int = 0
    """The highest that a node has told."""
    used: Used = NOTHING_USED
    """On the nodes that have ended."""
    expired: bool = False
    """Whether its time is up: its nodes are told to end it."""
    launched: Mask = EMPTY
    """Of a step with `orders`: the nodes that have taken it."""
    is_killed: bool = False
    """Whether it was killed before all of them had: then it is once more after the last."""
    stood_s: int = 0
    """How long it has been suspended with its job."""
    cancelled_by: int | None = None
    """Who has had it killed by itself, while its job went on."""
    queued_s: int = 0
    """That of its job when it began, which names the job's record in the history; 0: the first of this run."""

    def __post_init__(self) -> None:
        if type(self.ended) is not Mask:
            keep_mask(self, "ended")
        if type(self.launched) is not Mask:
            keep_mask(self, "launched")

    @property
    def busy_on(self) -> tuple[str, ...]:
        """The nodes that have not told its end."""
        return tuple(share.node for place, share in enumerate(self.shares) if not self.ended >> place & 1)

    @property
    def unlaunched(self) -> tuple[str, ...]:
        """The nodes to which the controller is still to bring it."""
        done = self.launched | self.ended
        shares = self.shares if self.spec.orders else ()
        return tuple(share.node for place, share in enumerate(shares) if not done >> place & 1)


class WaitingStep(Record, frozen=True):
    """A step for which there was no room in its job. Its srun asks again when it is called, or after two minutes."""

    srun: Srun
    since_s: int
    num_tasks: int = 1
    cpus: int = 1
    nodes: int = 1
    called: bool = False
    """Whether its srun has been told to ask again."""


class JobSteps(Record, frozen=True):
    """The steps of a job."""

    next_id: int = 0
    running: tuple[Step, ...] = ()
    """In the order in which they began."""
    waiting: tuple[WaitingStep, ...] = ()
    """In the order in which they first asked."""
    queued: tuple[Step, ...] = ()
    """Steps with `orders` that have no shares yet."""
    watchers: tuple[Srun, ...] = ()
    """Who waits until they are drained."""
    own_end_s: int = 0
    own_status: int = 0
    """When and how the step has ended for which srun had asked for the job (`flurm.core.jobs.allocators`)."""
    manager: str | None = None
    """The node to which slurmctld had left the steps of an imported job (`flurm.bridge.jobs.managed`)."""

    @property
    def are_drained(self) -> bool:
        """Whether none runs or is queued, but for salloc's shell."""
        return not self.queued and all(step.id == INTERACTIVE for step in self.running)

    def with_step(self, step: Step) -> "JobSteps":
        """The same, where one that runs has changed."""
        return self.with_(running=tuple(step if each.id == step.id else each for each in self.running))

    def find(self, step_id: int) -> Step | None:
        """The step of this id, where it runs."""
        return next((step for step in self.running if step.id == step_id), None)

    def named(self, step_id: int) -> tuple[Step, ...]:
        """Those that run and are meant by it."""
        return tuple(step for step in self.running if means(step_id, step.id))

    def has(self, step_id: int) -> bool:
        """Whether one that is meant by it runs or is queued."""
        return any(means(step_id, step.id) for step in (*self.running, *self.queued))


NO_STEPS = JobSteps()

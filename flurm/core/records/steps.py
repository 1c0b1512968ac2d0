"""Job step records: the tasks that one `srun` runs in an allocation, and their resources.

`Cluster.steps` has one entry per job, from its first step until it leaves its nodes. Finished steps are removed, and
the batch script does not count as a step. Steps refer to nodes by name, because indexes can change while they run.

In an ordinary job, `srun a : b` creates a heterogeneous step (`12.3+0`, `12.3+1`) whose components run on separate
nodes. Each component is stored as a normal step, with the component encoded above the 32-bit step number. This matters
only when looking up a user-specified step (`step_id_matches`).
"""

import msgspec

from flurm.core.records.bits import EMPTY, Mask, coerce_mask_field
from flurm.core.records.gres import Grants
from flurm.core.records.record import Record
from flurm.core.records.resources import NO_RESOURCES, Resources
from flurm.core.records.step_usage import NO_USAGE, StepUsage

INTERACTIVE = 0xFFFFFFFA
"""The ID of the step that runs salloc's shell (LaunchParameters=use_interactive_step)."""
_NUMBER_BITS = 32


def make_step_id(number: int, component: int | None) -> int:
    """Combine a step number and an optional heterogeneous component into a step ID."""
    return number if component is None else (component + 1) << _NUMBER_BITS | number


def step_number_of(step_id: int) -> int:
    """Return the step number without the heterogeneous component."""
    return step_id & ((1 << _NUMBER_BITS) - 1)


def step_component_of(step_id: int) -> int | None:
    """Return the zero-based heterogeneous component of a step ID, or None for an ordinary step."""
    return (step_id >> _NUMBER_BITS) - 1 if step_id >> _NUMBER_BITS else None


def step_id_matches(requested: int, step_id: int) -> bool:
    """Return whether a user-specified step ID refers to `step_id`.

    A bare number matches all components, and component 0 also matches an ordinary step.
    """
    return requested in (step_id, step_number_of(step_id)) or (
        step_component_of(step_id) is None and requested == make_step_id(step_id, 0)
    )


class Srun(Record, frozen=True):
    """The srun process that requested a step, and its notification address."""

    host: str | None = None
    pid: int = 0
    address: str = ""
    """Where the request came from."""
    port: int = 0
    """0 if the client receives no notifications."""
    protocol_version: int = 0
    pin: str = ""
    """The digest of the TLS certificate on `port`, if the client has one."""


class StepSpec(Record, frozen=True):
    """The resource request and options of a job step."""

    srun: Srun = Srun()
    name: str | None = None
    num_tasks: int = 1
    cpus: int = 1
    """The total for all tasks."""
    min_nodes: int = 1
    max_nodes: int = 1
    required_nodes: str | None = None
    excluded_nodes: str | None = None
    features: str | None = None
    first_node: int | None = None
    """Use only the job's nodes from this position on (--relative). If None, nodes without a step come first."""
    whole_nodes: bool = False
    """Whether the step gets all of the job's resources on its nodes, rather than only what it needs (--exact)."""
    overlap: bool = False
    """Whether the step may share resources with other steps."""
    external: bool = False
    """Whether this is an external launcher (mpirun's daemons), which holds no resources and overlaps all steps."""
    interactive: bool = False
    """Whether this is salloc's shell, which is external and has no step number."""
    threads_per_core: int | None = None
    """CPUs of a core that its tasks may use; None: all."""
    tasks_per_core: int | None = None
    overcommit: bool = False
    """There may be more tasks than CPUs."""
    memory_per_node_mib: int | None = None
    memory_per_cpu_mib: int | None = None
    """If both are None, the step may use the job's memory and reserves none of it."""
    distribution: int = 0
    """The wire value of --distribution. The lowest four bits give the distribution over nodes."""
    plane_size: int = 0
    immediate: bool = False
    """Whether to fail instead of waiting for resources."""
    outlives_nodes: bool = False
    """Whether the other tasks continue after a node failure, provided that the job does (--no-kill)."""
    time_limit_min: int | None = None
    """Minutes from its start; None: as long as its job."""
    network: str | None = None
    container: str | None = None
    """The nodes run the container, which they get from srun's launch request."""
    submit_line: str | None = None
    cpu_freq_min: int | None = None
    cpu_freq_max: int | None = None
    cpu_freq_governor: int | None = None
    launch_digests: tuple[str, ...] = msgspec.field(default=(), name="orders")
    """For a step without an attached srun, the digests of its stored launch data."""
    tres_per_job: str | None = None
    """The total for the step. These fields are named like a job's; see `flurm.core.select.gres_request`."""
    tres_per_node: str | None = None
    tres_per_socket: str | None = None
    tres_per_task: str | None = None
    cpus_per_tres: str | None = None
    mem_per_tres: str | None = None
    ntasks_per_tres: int | None = None
    port_range: tuple[int, int] | None = None
    """The half-open range from which ports are reserved, or None to reserve none."""
    port_count: int = 0
    """0 means one more than the largest number of tasks on a node."""


class StepShare(Record, frozen=True):
    """The resources and task count of a step on one node."""

    node: str
    cores: Mask
    held: Resources = NO_RESOURCES
    tasks: int = 1
    gres: Grants = ()

    def __post_init__(self) -> None:
        """Convert `cores` to a `Mask` if it was given as a plain integer."""
        if type(self.cores) is not Mask:
            coerce_mask_field(self, "cores")


class Step(Record, frozen=True):
    """A job step that is running or about to start."""

    id: int
    spec: StepSpec
    """The request without its node lists, except for a list that assigns each task to a node."""
    shares: tuple[StepShare, ...]
    """One share per node, in the job's node order."""
    start_s: int = 0
    ended: Mask = EMPTY
    """The nodes whose tasks have finished, as a mask of positions in `shares`."""
    exit_status: int = 0
    """The highest status that any node has reported."""
    used: StepUsage = NO_USAGE
    """The usage on the nodes that have finished."""
    expired: bool = False
    """Whether the time limit has expired and the nodes are being asked to terminate the step."""
    launched: Mask = EMPTY
    """For a step with `launch_digests`, the nodes that have accepted the launch."""
    is_killed: bool = False
    """Whether the step was killed before all nodes had accepted it. The kill is repeated after the last one."""
    suspended_s: int = msgspec.field(default=0, name="stood_s")
    """How long it has been suspended with its job."""
    cancelled_by: int | None = None
    """The uid that cancelled this step while its job kept running."""
    queued_s: int = 0
    """The job's `queued_s` at step start, which identifies its accounting record; 0 for the run's first record."""
    ports: tuple[int, ...] = ()
    """The ports reserved on each of its nodes."""
    ended_s: int = 0
    """The latest end time among the nodes that have finished, or 0 if it is not recorded."""

    def __post_init__(self) -> None:
        """Convert the node sets `ended` and `launched` to `Mask` if they were given as plain integers."""
        if type(self.ended) is not Mask:
            coerce_mask_field(self, "ended")
        if type(self.launched) is not Mask:
            coerce_mask_field(self, "launched")

    @property
    def unfinished_nodes(self) -> tuple[str, ...]:
        """The nodes that have not reported the step's completion."""
        return tuple(share.node for index, share in enumerate(self.shares) if not self.ended >> index & 1)

    @property
    def unlaunched_nodes(self) -> tuple[str, ...]:
        """The nodes to which the controller must still send the launch request."""
        done = self.launched | self.ended
        shares = self.shares if self.spec.launch_digests else ()
        return tuple(share.node for index, share in enumerate(shares) if not done >> index & 1)


class WaitingStep(Record, frozen=True):
    """A step request waiting for resources. Its srun retries when notified, or after two minutes."""

    srun: Srun
    since_s: int
    num_tasks: int = 1
    cpus: int = 1
    nodes: int = 1
    is_notified: bool = msgspec.field(default=False, name="called")
    """Whether srun has been notified to retry."""


class JobSteps(Record, frozen=True):
    """The steps of a job."""

    next_id: int = 0
    running: tuple[Step, ...] = ()
    """In start order."""
    waiting: tuple[WaitingStep, ...] = ()
    """In order of first request."""
    queued: tuple[Step, ...] = ()
    """Steps with `launch_digests` that have no shares yet."""
    watchers: tuple[Srun, ...] = ()
    """Clients waiting for the steps to drain."""
    own_end_s: int = 0
    own_status: int = 0
    """The end time and status of the step for which srun allocated the job (`flurm.core.jobs.interactive`)."""
    manager: str | None = None
    """The node to which slurmctld delegated an imported job's steps (`flurm.bridge.jobs.stepmgr`)."""
    peak_memory_bytes: int = 0
    """The largest MaxRSS that the steps of this run have reported."""
    failed_id: int | None = None
    failed_nodes: tuple[str, ...] = ()
    """The ID and nodes of the last step that failed while no later one had started (`flurm.core.steps.last_step`)."""
    ran_until_s: int = 0
    """When the run's work ended, if that was reported late (`flurm.core.jobs.run_reports`)."""

    @property
    def queue_needs_ports(self) -> bool:
        """Whether the first queued step reserves ports, and so may be waiting for another job."""
        return bool(self.queued and self.queued[0].spec.port_range)

    @property
    def are_drained(self) -> bool:
        """Whether no step is running or queued, except for salloc's shell."""
        return not self.queued and all(step.id == INTERACTIVE for step in self.running)

    def with_step(self, step: Step) -> JobSteps:
        """Return a copy with the running step of the same ID replaced."""
        return self.with_(running=tuple(step if other.id == step.id else other for other in self.running))

    def find(self, step_id: int) -> Step | None:
        """Return the running step with exactly this ID, or None."""
        return next((step for step in self.running if step.id == step_id), None)

    def find_matching(self, step_id: int) -> tuple[Step, ...]:
        """Return the running steps that match a user-specified step ID."""
        return tuple(step for step in self.running if step_id_matches(step_id, step.id))

    def has(self, step_id: int) -> bool:
        """Return whether a running or queued step matches a user-specified step ID."""
        return any(step_id_matches(step_id, step.id) for step in (*self.running, *self.queued))


NO_STEPS = JobSteps()

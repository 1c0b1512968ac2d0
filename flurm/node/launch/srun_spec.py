"""Records that describe this node's part of an srun step."""

import msgspec

from flurm.node.cpu_bind import CpuBinding
from flurm.node.launch.plan_types import DisplaySection, MemBindSection, PmixSection, TerminalSection
from flurm.slurm.launch.sections import RunOptions, SpankSection
from flurm.slurm.launch.spec import NO_COMPONENT, GresAccess, OpenMode, StepKey


class SrunAddress(msgspec.Struct, frozen=True, kw_only=True):
    """The I/O and message ports of a step's srun, with its protocol version and the I/O init message.

    The ports are 0 if no srun is attached (--async).
    """

    host: str
    io_port: int
    resp_port: int
    version: int
    io_init: bytes
    pin: str = ""


class Terminal(msgspec.Struct, frozen=True, kw_only=True):
    """The window size of `srun --pty` and the port on which srun reports resizes (0 for none)."""

    columns: int = 80
    rows: int = 24
    port: int = 0

    def to_plan(self) -> TerminalSection:
        """Return the `srun --pty` window size and resize port as a dict for the stepd's JSON launch plan."""
        return {"columns": self.columns, "rows": self.rows, "port": self.port}


class PmiAddress(msgspec.Struct, frozen=True, kw_only=True):
    """The port of srun's PMI-2 server, the mapping of tasks to nodes, and the total task count."""

    port: int
    mapping: str
    size: int


class PmixLayout(msgspec.Struct, frozen=True, kw_only=True):
    """A PMIx step's nodes, the ranks on each, the first node's address, and a shared secret in hex."""

    nodes: list[str]
    ranks: list[list[int]]
    hub: str
    secret: str
    hosts: list[str] = []
    environment: dict[str, str] = {}
    library: str = ""
    identity: str = ""
    plain_hosts: list[str] = []

    def to_plan(self) -> PmixSection:
        """Return the PMIx nodes, ranks, first node's address and secret for the stepd's JSON launch plan."""
        return {
            "nodes": self.nodes,
            "ranks": self.ranks,
            "hub": self.hub,
            "secret": self.secret,
            "hosts": self.hosts,
            "environment": self.environment,
            "library": self.library,
            "identity": self.identity,
            "plain_hosts": self.plain_hosts,
        }


class Display(msgspec.Struct, frozen=True):
    """An X11 display number on this node and its authentication cookie."""

    number: int
    cookie: str

    def to_plan(self) -> DisplaySection:
        """Return the X11 display number and cookie as a dict for the stepd's JSON launch plan."""
        return {"number": self.number, "cookie": self.cookie}


class MemBindRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The --mem-bind option. `kind` is NONE, RANK, LOC, MAP or MASK, and `listed` is the map or mask list."""

    kind: str
    listed: str
    prefers: bool
    is_verbose: bool

    def to_plan(self) -> MemBindSection:
        """Return the --mem-bind option as a dict for the stepd's JSON launch plan."""
        return {"kind": self.kind, "listed": self.listed, "prefers": self.prefers, "is_verbose": self.is_verbose}


class SrunSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The tasks of one srun step to run on this node.

    `task_ids` are their IDs within the step, in order. `argv` is their command line or, with `is_multi_prog`, the
    configuration file's name and text. `environment` holds 'NAME=value' strings. `std_in`, `std_out` and `std_err` hold
    a filename pattern per task, or None for a stream connected to srun.

    `cpu_ids` are the step's CPUs on this node (empty: no binding), `binding` assigns them to tasks, and `memory_mib` is
    the step's memory (0: no limit). `pmi` is set if the tasks may use MPI. With `terminal`, the first task gets a
    terminal and the others have no I/O. With `is_unbuffered`, tasks write to a pseudo-terminal and output is forwarded
    immediately instead of by line.

    In a heterogeneous step, `first_task` and `first_node` offset the task and node IDs in the environment. `start_s`
    and `end_s` are the job's start and expected end (0 if unknown, as before 23.02). `oom_kill_step` is set from 24.11
    on.
    """

    job_id: int
    step_id: int
    restart_count: int
    uid: int
    gid: int
    srun: SrunAddress
    task_ids: tuple[int, ...]
    argv: tuple[str, ...]
    is_multi_prog: bool = False
    environment: tuple[str, ...] = ()
    user_name: str = ""
    home: str = ""
    shell: str = ""
    gids: tuple[int, ...] = ()
    work_dir: str = "/tmp"  # noqa: S108  # Same default as in Slurm.
    std_in: tuple[str | None, ...] = ()
    std_out: tuple[str | None, ...] = ()
    std_err: tuple[str | None, ...] = ()
    open_mode: OpenMode = OpenMode.DEFAULT
    is_unbuffered: bool = False
    terminal: Terminal | None = None
    pmi: PmiAddress | None = None
    pmix: PmixLayout | None = None
    mem_bind: MemBindRequest | None = None
    display: Display | None = None
    kills_on_bad_exit: bool = False
    """Whether the stepd enforces --kill-on-bad-exit, because no srun is attached to do so."""
    container: str = ""
    tres_bind: str = ""
    tres_freq: str = ""
    """Passed unchanged from srun to the tasks' environment, like `tres_bind`."""
    label_width: int = 0
    """The width of the task ID that prefixes each line in output files; 0 for no labels."""
    first_task: int = 0
    first_node: int = 0
    het_job_id: int = 0
    component: int = NO_COMPONENT
    task_prolog: str = ""
    task_epilog: str = ""
    node_id: int = 0
    cpus_on_node: int = 1
    cpu_ids: tuple[int, ...] = ()
    binding: CpuBinding | None = None
    memory_mib: int = 0
    kill_wait_s: float = 30.0
    start_s: int = 0
    end_s: int = 0
    oom_kill_step: bool | None = None
    gres_access: GresAccess = GresAccess()
    job_memory_mib: int = 0
    job_cpu_ids: tuple[int, ...] = ()
    job_denied: tuple[str, ...] = ()
    """The device files that no step of the job may open."""
    run: RunOptions = {}
    spank: SpankSection = {}
    """The data for the site's SPANK plugins, if any (see `spank.launch_options`)."""

    script = None
    """An srun step has no batch script."""

    @property
    def key(self) -> StepKey:
        """The identifier of this step in this run of its job."""
        return StepKey(self.job_id, self.restart_count, self.step_id, self.component)

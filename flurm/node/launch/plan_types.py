"""The types of a step's plan: the JSON document in the spool that tells a stepd what to run.

`StepPlan` is a `BatchPlan`, `SrunPlan` or `ExternPlan`. Only an srun plan has the key "srun", and only a batch plan
lacks "tasks". Testing for these keys narrows the type.

A plan outlives the flurmd that wrote it, and a later release may read or execute it. Never rename a key. Declare a new
key `NotRequired` and read it with `get`.

Modules that run in a stepd import this one only under `TYPE_CHECKING`, to keep that process small.
"""

from typing import Any, NotRequired, TypedDict, final

from flurm.slurm.launch.sections import GpuSection, RunOptions, SpankSection


class SiteSection(TypedDict, total=False):
    """The site's stepd settings in a step's launch plan: TaskProlog, timeouts, memory limits and more.

    `plan.StepdSettings` documents the values. Older releases wrote only some keys.
    """

    task_prolog: str
    task_epilog: str
    unkillable: str
    unkillable_s: float
    kill_wait_s: float
    login_s: float
    login_required: bool
    appends: bool
    requires_work_dir: bool
    slurm_conf: str
    conf_dir: str
    command_dir: str
    ram_percent: float
    least_ram_mib: int
    swap_percent: float | None
    vsize_percent: int
    use_pam: bool
    pam_timeout_s: float
    private_dirs: dict[str, str]
    topology: dict[str, str]


class ImageSection(TypedDict, total=False):
    """A step's container image and the node's runtime (see `image_plan`)."""

    fault: str
    """Why the step cannot have its container. If it is set, no other key is."""
    options: dict[str, Any]
    """The values of `protocol.job_options.IMAGE_OPTIONS`."""
    runtime: str
    program: str
    path: str
    """The PATH for the runtime's helpers."""
    cache: str
    cache_mib: int
    nvidia_gpus: list[str]
    """The CDI names of the step's NVIDIA GPUs."""
    cdi_copies: dict[str, str]
    """The text that Podman is to read in place of CDI specifications, by path."""
    device_files: list[str]
    """The files of the step's other devices."""
    task_variables: list[dict[str, str]]
    """Each task's GRES variables in the container, if they differ from those on the host."""
    step_directory: str
    """The spool directory of the step that has the container. A stepd adds its own; another's stands alone."""


class ContainerSection(TypedDict):
    """The OCI bundle of --container, and the settings of oci.conf."""

    bundle: str
    runtime: dict[str, str]


class CgroupSection(TypedDict):
    """The path of a step's cgroup, and the mark by which its daemon recognizes the job's cgroup."""

    path: str
    owner: str


class DisplaySection(TypedDict):
    """An X11 display number on this node, and its cookie in hex."""

    number: int
    cookie: str


class MemBindSection(TypedDict):
    """The --mem-bind option. `kind` is NONE, RANK, LOC, MAP or MASK, and `listed` is the map or mask list."""

    kind: str
    listed: str
    prefers: bool
    is_verbose: bool


class TerminalSection(TypedDict):
    """The window size of `srun --pty`, and the port on which srun reports resizes (0 for none)."""

    columns: int
    rows: int
    port: int


class PmiSection(TypedDict):
    """The settings of a step's PMI server on this node. srun's PMI server listens on `host` and `port`."""

    host: str
    port: int
    pin: NotRequired[str]
    job: str
    """The value of PMI_JOBID."""
    node: str
    node_id: int
    tasks: int
    """The number of tasks on this node."""
    size: int
    """The number of tasks on all nodes."""
    mapping: str
    """The value of PMI_process_mapping."""


class PmixSection(TypedDict):
    """A PMIx step's nodes, the ranks on each, the first node's address, and a shared secret in hex."""

    nodes: list[str]
    ranks: list[list[int]]
    hub: str
    hosts: NotRequired[list[str]]
    environment: NotRequired[dict[str, str]]
    library: NotRequired[str]
    secret: str
    identity: NotRequired[str]
    """The TLS certificate and key that all nodes derive from the secret, if the cluster uses TLS."""
    plain_hosts: NotRequired[list[str]]
    """The nodes that cannot use it."""


class ClientAddress(TypedDict):
    """The address and protocol version for task events to an srun or sattach. The port is 0 if there is no client."""

    host: str
    resp_port: int
    version: int
    pin: NotRequired[str]
    """The digest of the TLS certificate on the client's ports. Without one, they take plain text."""


class SrunSection(ClientAddress):
    """The address of a step's srun, and its options for the stepd."""

    io_port: int
    opening: str
    """The I/O init message in base64."""
    is_unbuffered: bool
    pmi: PmiSection | None
    pmix: PmixSection | None
    terminal: TerminalSection | None
    kills_on_bad_exit: bool
    grace_s: float
    """The time between SIGTERM and SIGKILL if srun disappears (KillWait)."""


class TaskPlan(TypedDict, total=False):
    """The settings of one task. A batch script's are derived from its step's plan: only `argv` and the paths."""

    id: int
    """The task's ID within its step."""
    argv: list[str]
    environment: dict[str, str]
    """The variables to add to the step's."""
    stdin: str | None
    stdout: str | None
    stderr: str | None
    """A path of None is a stream connected to srun, or a batch script's stderr that is merged with its stdout."""
    has_terminal: bool
    cpu_ids: list[int]
    notice: str
    """The verbose binding message for stderr, in which "{pid}" is replaced."""
    label: str
    labelled: list[int]
    """The descriptors of the output files whose lines start with `label`."""
    pmi: int
    """The descriptor of the task's PMI socket. The stepd adds it; it is not stored."""


class UserIdentity(TypedDict):
    """The IDs and umask that a process takes on when it becomes the job's user."""

    uid: int
    gid: int
    gids: list[int]
    umask: int


class CommonPlan(UserIdentity):
    """The part of a stepd's JSON launch plan that is built in the same way for all kinds of step.

    It holds the owner, the resources and the site settings.
    """

    name: str
    """The name of the step's spool directory."""
    job_id: int
    step: str
    """The step ID as Slurm prints it: "batch", "extern" or a number."""
    node: str
    user: str
    home: str
    shell: str
    denied: NotRequired[list[str]]
    """The device files that the step must not open."""
    gpus: NotRequired[GpuSection]
    limits: dict[str, int]
    """Soft resource limits, by name without "RLIMIT_"."""
    named_limits: NotRequired[list[str]]
    """The limits that --propagate names. The user is warned if they cannot be set."""
    nicer_by: NotRequired[int]
    """The amount that tasks add to the stepd's nice value."""
    append: bool
    """Whether output files are appended to instead of truncated."""
    cpu_ids: list[int]
    """The step's CPUs on this node; empty for no binding."""
    memory_mib: int
    """The step's memory on this node; 0 for no limit."""
    cgroup_root: str
    """The parent of all job cgroups; empty if cgroups are not in use."""
    cgroup: NotRequired[CgroupSection]
    """The launcher adds it if cgroups are in use."""
    programs: SiteSection
    container: NotRequired[ContainerSection]
    image: NotRequired[ImageSection]
    spank: NotRequired[SpankSection]
    run: NotRequired[RunOptions]
    scratch: NotRequired[str | None]
    """The step's temporary directory. It is set if the step uses a container, PMIx, X11 or tunnels."""
    tunnel_server: NotRequired[list[str]]
    """The command of the tunnel server, if that is the step's task. The launcher adds it."""
    socket: NotRequired[str]
    """The name of the step socket in the spool. The launcher adds it."""
    private: NotRequired[dict[str, str]]
    """The job's private directories by mount point. The launcher adds it."""
    machines_root: NotRequired[int]
    """A descriptor of the host's root directory, added on entering the job's mount namespace. It is not stored."""
    has_keyring: NotRequired[bool]
    """Whether tasks inherit the keyring of the step's PAM session. It is not stored."""


class _ExecutablePlan(CommonPlan):
    """The entries that every complete stepd launch plan has, including environment and directory."""

    environment: dict[str, str]
    job_memory_mib: NotRequired[int]
    """The memory on this node that all steps of the job share; 0 for no limit."""
    job_cpu_ids: NotRequired[list[int]]
    job_denied: NotRequired[list[str]]
    """Like `cpu_ids` and `denied`, but for the whole job."""
    login: bool
    """Whether to load the user's login environment (--get-user-env)."""
    work_dir: str


class _ScriptPlan(_ExecutablePlan):
    """A stepd's launch plan with a batch script's arguments and expanded file names."""

    arguments: list[str]
    stdin: str
    stdout: str
    stderr: str | None
    """None merges stderr with stdout."""


@final
class BatchPlan(_ScriptPlan):
    """The JSON document in flurmd's spool that tells a stepd how to run a batch step.

    Its only task is the script, which is stored next to it.
    """


@final
class ExternPlan(_ScriptPlan):
    """The JSON document in flurmd's spool that tells a stepd how to run an extern step.

    `tasks` is empty, and the entries for a script are unused.
    """

    tasks: list[TaskPlan]
    node_id: int
    """This node's index in the job."""
    display: DisplaySection | None


@final
class SrunPlan(_ExecutablePlan):
    """The JSON document in flurmd's spool that tells a stepd how to run an srun step's local tasks."""

    het_job_id: int
    """The ID of the heterogeneous job's leader, or 0."""
    is_first_node: bool
    plus_part: str
    """The suffix of the step ID for a component of a heterogeneous step, such as "+1"; otherwise empty."""
    node_id: int
    """This node's index in the step."""
    argv: list[str]
    """The command line. With `is_multi_prog`: the configuration file's name and text, then common arguments."""
    is_multi_prog: bool
    task_prolog: str
    task_epilog: str
    """The user's --task-prolog and --task-epilog. The site's are in `programs`."""
    tasks: list[TaskPlan]
    mem_bind: MemBindSection | None
    display: DisplaySection | None
    srun: SrunSection


StepPlan = BatchPlan | ExternPlan | SrunPlan

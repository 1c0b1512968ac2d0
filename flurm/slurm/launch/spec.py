"""Records that describe the steps that a node runs.

`LaunchSpec` holds everything needed to run one batch script. A node builds it from the launch request, and clients
and controllers build one to expand file name patterns. A `StepKey` identifies a step, and a node never runs the same
key twice.
"""

import enum
import re
from typing import NamedTuple

import msgspec

from flurm.slurm.gres_device import GresDevice
from flurm.slurm.launch.default_variables import DefaultVariable, with_defaults, without_defaults
from flurm.slurm.launch.sections import GpuSection, RunOptions, SpankSection

BATCH_STEP = 0xFFFFFFFB
"""The step ID of a batch script on the wire."""

EXTERN_STEP = 0xFFFFFFFC
"""The ID of the extern step, which holds a job's logins."""

NO_COMPONENT = 0xFFFFFFFE
"""The component number of a step that is not heterogeneous."""

_NAMED_STEPS = {BATCH_STEP: "batch", 0xFFFFFFFA: "interactive", EXTERN_STEP: "extern"}

NO_VAL = 0xFFFFFFFE
"""The 32-bit wire value for "not set", such as the array IDs of a job that is not an array task."""

MEM_PER_CPU = 1 << 63
"""The flag that marks a memory request as per CPU instead of per node."""


class OpenMode(enum.IntEnum):
    """How an existing output file is opened."""

    DEFAULT = 0
    APPEND = 1
    TRUNCATE = 2


class SignalTarget(enum.StrEnum):
    """The recipients of a signal: the batch script, its children or both (scancel --batch, default, --full)."""

    SCRIPT = "script"
    CHILDREN = "children"
    ALL = "all"


class StepKey(NamedTuple):
    """The identifier of one run of one step. A requeued job has a higher restart count."""

    job_id: int
    restart_count: int = 0
    step_id: int = BATCH_STEP
    component: int = NO_COMPONENT
    """The component of a heterogeneous step within one job. A node runs at most one, so lookups can omit it."""

    @property
    def name(self) -> str:
        """Name of the step's directory in the spool, e.g. 'job00042.0.batch'."""
        step = "batch" if self.step_id == BATCH_STEP else str(self.step_id)
        return f"job{self.job_id:05d}.{self.restart_count}.{step}{self.component_suffix}"

    @property
    def step(self) -> str:
        """The step ID as shown to users: a number, 'batch', 'extern' or 'interactive'."""
        return _NAMED_STEPS.get(self.step_id, str(self.step_id))

    @property
    def component_suffix(self) -> str:
        """The heterogeneous component suffix of the step's name, such as '+1', or an empty string."""
        return "" if self.component == NO_COMPONENT else f"+{self.component}"

    @property
    def is_srun_step(self) -> bool:
        """Whether srun launched the step, so that it is neither the batch nor the extern step."""
        return self.step_id not in (BATCH_STEP, EXTERN_STEP)

    @property
    def is_batch(self) -> bool:
        """Whether the step is the job's batch script."""
        return self.step_id == BATCH_STEP

    @classmethod
    def parse(cls, name: str) -> StepKey | None:
        """Parse the name of a step's spool directory. Return None for any other name."""
        if not (match := re.fullmatch(r"job([0-9]+)\.([0-9]+)\.(?:batch|([0-9]+)(?:\+([0-9]+))?)", name)):
            return None
        return cls(int(match[1]), int(match[2]), int(match[3] or BATCH_STEP), int(match[4] or NO_COMPONENT))


_GPU_MARKER = "FLURM_GPU_DEFAULTS"


class GresAccess(msgspec.Struct, frozen=True):
    """A step's access to the node's GRES devices.

    `variables` and `notices` hold each task's environment and verbose binding message. `stale` lists variables that
    must not be inherited, and `denied` lists device files that the step cannot open.
    """

    variables: tuple[dict[str, str], ...] = ({},)
    stale: tuple[str, ...] = ()
    denied: tuple[str, ...] = ()
    notices: tuple[str, ...] = ()
    devices: tuple[tuple[int, GresDevice], ...] = ()
    """The step's devices, each with its index among those of its GRES."""
    renumbered: tuple[dict[str, str], ...] = ()
    """Each task's variables for a container that has only the step's devices."""
    defaults: tuple[DefaultVariable, ...] = ()
    """The memory settings of the frameworks, if the step has a part of a GPU."""

    @property
    def nvidia_gpus(self) -> GpuSection | None:
        """The step's GPUs that NVML can measure, or None if it has none."""
        files = [device.files[0] for _, device in self.devices if device.is_whole_nvidia_gpu]
        return {"files": files, "is_part": bool(self.defaults)} if files else None

    def inherit(self, environment: dict[str, str]) -> dict[str, str]:
        """Return a submitted environment with this step's defaults, and without the GRES variables of its submitter."""
        kept = {name: value for name, value in environment.items() if name not in self.stale}
        return with_defaults(without_defaults(kept, _GPU_MARKER), self.defaults, _GPU_MARKER)


class LaunchSpec(msgspec.Struct, frozen=True, kw_only=True):
    """A batch script to run on this node, with its owner, resources and environment.

    `environment` holds 'NAME=value' strings, with surrogate escapes for bytes that are not UTF-8. `cpus_per_node` and
    `cpu_count_reps` are the run-length encoded CPU counts of the nodes in `node_list`. `cpu_ids` are the CPUs that the
    step may use here (empty: no binding). `memory_mib` is this node's share (0: no limit). `mem_request` is the user's
    request, with `MEM_PER_CPU` set if it is per CPU. `start_s` and `end_s` are the job's start and expected end (0 if
    unknown, as before 23.02).
    """

    job_id: int
    uid: int
    gid: int
    script: bytes
    restart_count: int = 0
    step_id: int = BATCH_STEP
    het_job_id: int = 0
    array_job_id: int = 0
    array_task_id: int = NO_VAL
    user_name: str = ""
    home: str = ""
    shell: str = ""
    gids: tuple[int, ...] = ()
    job_name: str = ""
    argv: tuple[str, ...] = ()
    environment: tuple[str, ...] = ()
    work_dir: str = "/tmp"  # noqa: S108  # Same default as in Slurm.
    std_in: str = "/dev/null"
    std_out: str = ""
    std_err: str = ""
    open_mode: OpenMode = OpenMode.DEFAULT
    node_list: str = ""
    node_aliases: str = ""
    node_id: int = 0
    ntasks: int = 0
    cpus_per_task: int = 0
    cpus_per_node: tuple[int, ...] = (1,)
    cpu_count_reps: tuple[int, ...] = (1,)
    overcommit: bool = False
    cpu_ids: tuple[int, ...] = ()
    memory_mib: int = 0
    mem_request: int = 0
    partition: str = ""
    account: str = ""
    qos: str = ""
    reservation: str = ""
    cluster_name: str = ""
    container: str = ""
    start_s: int = 0
    end_s: int = 0
    gres_access: GresAccess = GresAccess()
    run: RunOptions = {}
    spank: SpankSection = {}
    """The data for the site's SPANK plugins, if any (see `spank.launch_options`)."""

    @property
    def key(self) -> StepKey:
        """The identifier of this run of the step."""
        return StepKey(self.job_id, self.restart_count, self.step_id)

    @property
    def is_array_task(self) -> bool:
        """Whether the job is a task of a job array."""
        return self.array_job_id not in (0, NO_VAL) and self.array_task_id != NO_VAL

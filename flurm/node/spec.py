"""What a node is asked to run and what it reports back, as plain records.

`LaunchSpec` is everything that a node must know to run the batch script of one job; `from_wire` builds it from the
wire's launch request, the `Launcher` carries it out. What happened comes back as `StepStarted`, `StepEnded` and
`StepFailedToStart`. A step is named by a `StepKey`: the same key is never run twice on a node.
"""

from __future__ import annotations

import enum
import re
from typing import Any, NamedTuple

import msgspec

from flurm.node.meter import Reading

BATCH_STEP = 0xFFFFFFFB
"""Step number of a batch script, as on the wire."""

EXTERN_STEP = 0xFFFFFFFC
"""That of the step that holds a job's logins."""

WHOLE = 0xFFFFFFFE
"""The part of a step that has none."""

_NAMED_STEPS = {BATCH_STEP: "batch", 0xFFFFFFFA: "interactive", EXTERN_STEP: "extern"}

NO_VAL = 0xFFFFFFFE
"""'Not set' in 32 bits, as on the wire: the array ids of a job that is no array task."""

MEM_PER_CPU = 1 << 63
"""Set in a memory request that counts per CPU and not per node."""


class OpenMode(enum.IntEnum):
    """How an existing output file is opened."""

    DEFAULT = 0
    APPEND = 1
    TRUNCATE = 2


class SignalTarget(enum.StrEnum):
    """Whom a signal is for: the batch script alone, what it started, or both (scancel --batch, default, --full)."""

    SCRIPT = "script"
    CHILDREN = "children"
    ALL = "all"


class StepKey(NamedTuple):
    """Names one run of one step: a requeued job comes back with a higher restart count."""

    job_id: int
    restart_count: int = 0
    step_id: int = BATCH_STEP
    part: int = WHOLE
    """Of a step that has several in one job. No node has two, so a step is found without it."""

    @property
    def name(self) -> str:
        """Name of the step's directory in the spool, e.g. 'job00042.0.batch'."""
        step = "batch" if self.step_id == BATCH_STEP else str(self.step_id)
        return f"job{self.job_id:05d}.{self.restart_count}.{step}{self.plus_part}"

    @property
    def step(self) -> str:
        """The step as people know it: '0', 'batch', 'interactive'."""
        return _NAMED_STEPS.get(self.step_id, str(self.step_id))

    @property
    def plus_part(self) -> str:
        """What stands behind that: '+1', or nothing."""
        return "" if self.part == WHOLE else f"+{self.part}"

    @property
    def is_sruns(self) -> bool:
        """Whether srun has started it."""
        return self.step_id not in (BATCH_STEP, EXTERN_STEP)

    @property
    def is_batch(self) -> bool:
        """Whether it is a job's script."""
        return self.step_id == BATCH_STEP

    @classmethod
    def parse(cls, name: str) -> StepKey | None:
        """The key that a spool directory's name stands for; None where it is no such name."""
        if not (found := re.fullmatch(r"job([0-9]+)\.([0-9]+)\.(?:batch|([0-9]+)(?:\+([0-9]+))?)", name)):
            return None
        return cls(int(found[1]), int(found[2]), int(found[3] or BATCH_STEP), int(found[4] or WHOLE))


class Sight(msgspec.Struct, frozen=True):
    """What a step sees of its node's cards: the variables of each task, those that it does not inherit, the files that
    it cannot open, and what each task says of that."""

    variables: tuple[dict[str, str], ...] = ({},)
    stale: tuple[str, ...] = ()
    denied: tuple[str, ...] = ()
    notices: tuple[str, ...] = ()

    def inherited(self, environment: dict[str, str]) -> dict[str, str]:
        """What stays of an environment."""
        return {name: value for name, value in environment.items() if name not in self.stale}


class LaunchSpec(msgspec.Struct, frozen=True, kw_only=True):
    """One batch script to run on this node.

    `environment` holds 'NAME=value' strings; text that is not UTF-8 travels as surrogate escapes. `cpus_per_node` and
    `cpu_count_reps` are the run-length coded CPU counts of the allocation's nodes, in the order of `node_list`.
    `cpu_ids` are the CPUs of this node that the step may use (empty: no binding). `memory_mib` is this node's share
    (0: no limit); `mem_request` is what the user asked for, with `MEM_PER_CPU` set where it counts per CPU. `start_s`
    and `end_s` are the job's start and its expected end (0: not told, as before 23.02).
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
    work_dir: str = "/tmp"  # noqa: S108 the user's, as in Slurm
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
    sight: Sight = Sight()
    spank: dict[str, Any] = {}
    """For the site's plugins, where it has some (see `spank.wishes`)."""

    @property
    def key(self) -> StepKey:
        """Names this run of this step."""
        return StepKey(self.job_id, self.restart_count, self.step_id)

    @property
    def is_array_task(self) -> bool:
        """Whether the job is a task of a job array."""
        return self.array_job_id not in (0, NO_VAL) and self.array_task_id != NO_VAL


class Usage(msgspec.Struct, frozen=True, kw_only=True):
    """What a finished step used: CPU seconds of all its processes, and the largest one's resident set in KiB."""

    user_s: float = 0.0
    system_s: float = 0.0
    max_rss_kib: int = 0
    tasks: tuple[tuple[int, Reading], ...] = ()
    """By their ids."""
    started_s: float = 0.0
    ended_s: float = 0.0


class TasksTold(msgspec.Struct, frozen=True, kw_only=True):
    """Something that srun is to be told of tasks here: that they are launched, or could not be (`rc`), or that they
    have ended with `wait_status`. `number` counts what one step has to tell; `is_last`: no task is left here."""

    key: StepKey
    number: int
    ids: tuple[int, ...]
    pids: tuple[int, ...] = ()
    rc: int = 0
    wait_status: int | None = None
    is_last: bool = False


class StepGivesUp(msgspec.Struct, frozen=True):
    """A task of srun's step, or what the step needs and has lost, wants all of it ended."""

    key: StepKey


class StepStarted(msgspec.Struct, frozen=True):
    """The script runs; `pid` is its process."""

    key: StepKey
    pid: int


class StepEnded(msgspec.Struct, frozen=True):
    """The script has ended and nothing of the step is left.

    `wait_status` is as waitpid gives it and as REQUEST_COMPLETE_BATCH_SCRIPT carries it in job_rc; `slurm_rc` is 0
    or an error of the node itself; `lost` says that the step's manager died before it could learn the real status;
    `unkillable` that processes of it are left which could not be killed in time; `interrupted` that a node
    shutdown may have ended it (see `shutdown`).
    """

    key: StepKey
    wait_status: int
    usage: Usage
    slurm_rc: int = 0
    lost: bool = False
    unkillable: bool = False
    interrupted: bool = False


PROLOG_STAGE = "prolog"


class StepFailedToStart(msgspec.Struct, frozen=True):
    """The script was never executed: `stage` and `error` say what failed; the numbers are as for `StepEnded`."""

    key: StepKey
    stage: str
    error: str
    wait_status: int
    slurm_rc: int = 0


Event = StepStarted | TasksTold | StepGivesUp | StepEnded | StepFailedToStart


class WaitingStep(msgspec.Struct, frozen=True):
    """A step that was found in the spool, whose prolog was not seen to end; `prolog` is that one's environment."""

    key: StepKey
    prolog: dict[str, str]


class RunningStep(msgspec.Struct, frozen=True):
    """A step that was found alive in the spool."""

    key: StepKey
    manager_pid: int
    script_pid: int


class FinishedStep(msgspec.Struct, frozen=True):
    """A step that was found in the spool and has ended; `event` tells how, `told` what its srun is to know."""

    key: StepKey
    event: StepEnded | StepFailedToStart
    told: tuple[TasksTold, ...] = ()

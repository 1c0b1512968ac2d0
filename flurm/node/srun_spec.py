"""What a node is asked to run of a step of srun, as plain records."""

from __future__ import annotations

from typing import Any

import msgspec

from flurm.node.cpu_bind import CpuBinding
from flurm.node.spec import WHOLE, OpenMode, Sight, StepKey

__all__ = ["Display", "MemoryWish", "PmiAddress", "PmixPlace", "SrunAddress", "SrunSpec", "Terminal"]


class SrunAddress(msgspec.Struct, frozen=True, kw_only=True):
    """The srun that has started a step: where it takes input and output, where messages, in which version, and the
    opening of the connection for input and output. Ports are 0 where none attends it (--async)."""

    host: str
    io_port: int
    resp_port: int
    version: int
    opening: bytes


class Terminal(msgspec.Struct, frozen=True, kw_only=True):
    """The terminal that srun --pty is in: the size of its window, and where srun tells of other sizes (0: nowhere)."""

    columns: int = 80
    rows: int = 24
    port: int = 0


class PmiAddress(msgspec.Struct, frozen=True, kw_only=True):
    """Where srun collects what the tasks of an MPI program put for each other, and how these lie on the nodes."""

    port: int
    mapping: str
    size: int


class PmixPlace(msgspec.Struct, frozen=True, kw_only=True):
    """All nodes of a step and their tasks, the address of the first, and what only they know (in hex)."""

    nodes: list[str]
    ranks: list[list[int]]
    hub: str
    secret: str


class Display(msgspec.Struct, frozen=True):
    """An X display on this node, and what lets programs in."""

    number: int
    cookie: str


class MemoryWish(msgspec.Struct, frozen=True, kw_only=True):
    """--mem-bind: NONE, RANK, LOC, or MAP and MASK with their list."""

    kind: str
    listed: str
    prefers: bool
    is_verbose: bool


class SrunSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The tasks of one step on this node.

    `task_ids` are their numbers in the step, in order. `argv` is the command line of all, or with `is_multi_prog` a
    file's name and the text that has one for each. `std_in`, `std_out` and `std_err` are the files of each: patterns,
    None where srun reads or writes. `environment` holds 'NAME=value' strings. `cpu_ids` are the CPUs of this node that
    the step may use (empty: no binding), `binding` says which of them each task has, `memory_mib` is its memory (0: no
    limit).

    `pmi` is there where the tasks may be those of an MPI program. `terminal`: the step's first task has one, and the
    others read and write nothing. `is_unbuffered`: tasks write to a pseudo-terminal, and srun gets that at once instead
    of line by line. The numbers of tasks and nodes in their environment begin with `first_task` and `first_node`, where
    the step is a part of a heterogeneous one. `start_s` and `end_s` are the job's start and expected end (0: not told,
    as before 23.02), `oom_kill_step` is from 24.11 on.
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
    work_dir: str = "/tmp"  # noqa: S108 the user's, as in Slurm
    std_in: tuple[str | None, ...] = ()
    std_out: tuple[str | None, ...] = ()
    std_err: tuple[str | None, ...] = ()
    open_mode: OpenMode = OpenMode.DEFAULT
    is_unbuffered: bool = False
    terminal: Terminal | None = None
    pmi: PmiAddress | None = None
    pmix: PmixPlace | None = None
    mem_bind: MemoryWish | None = None
    display: Display | None = None
    kills_on_bad_exit: bool = False
    """Where no srun does that."""
    container: str = ""
    tres_bind: str = ""
    tres_freq: str = ""
    """As srun has put them, for the tasks' environment."""
    label_width: int = 0
    """Digits of the task's number before each line in its files; 0: none."""
    first_task: int = 0
    first_node: int = 0
    het_job_id: int = 0
    part: int = WHOLE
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
    sight: Sight = Sight()
    job_memory_mib: int = 0
    spank: dict[str, Any] = {}
    """For the site's plugins, where it has some (see `spank.wishes`)."""

    script = None
    """A step of srun has none."""

    @property
    def key(self) -> StepKey:
        """Names this step in this run of its job."""
        return StepKey(self.job_id, self.restart_count, self.step_id, self.part)

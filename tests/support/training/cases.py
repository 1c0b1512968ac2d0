"""The table of training programs, the wrappers that start them and the ways in which their first run ends."""

import enum
from typing import NamedTuple

PROGRAMS = {
    "pytorch": "python train_pytorch.py",
    "trainer": "python train_trainer.py",
    "lightning": "python train_lightning.py",
    "torchrun": "torchrun --standalone --nproc-per-node 2 train_torchrun.py",
    # Without --multi_gpu, Accelerate needs MPI for several ranks. The program itself selects the CPU.
    "accelerate": (
        "accelerate launch --multi_gpu --num_processes 2 --max_restarts 1 --main_process_port {port} "
        "train_accelerate.py"
    ),
}
MORE_PROGRAMS = {
    "trainer_jit_ddp": "torchrun --standalone --nproc-per-node 2 train_trainer.py",
    "trainer_ddp": "torchrun --standalone --nproc-per-node 2 train_trainer_ddp.py",
    "lightning_ddp": "python train_lightning_ddp.py",
}
"""Trainer and Lightning on two ranks. Their own SIGTERM handlers can deadlock, so the last two use the manual's."""
EXPORTED = "exporting the model"
_LATER_LINES = f"echo {EXPORTED}\nrm -rf checkpoint.pt snapshot.pt out checkpoints step_*"


class Wrapper(enum.Enum):
    DIRECT = "direct"
    SCRIPT = "script"
    TEE = "tee"
    UV = "uv"
    SRUN = "srun"
    CONTAINER = "container"


SCRIPTS = {
    Wrapper.SCRIPT: f"#!/bin/bash\n{{command}}\n{_LATER_LINES}",
    Wrapper.TEE: "#!/bin/bash\n{command} 2>&1 | tee train.log",
    Wrapper.SRUN: f"#!/bin/bash\n#SBATCH --ntasks-per-node={{tasks}}\nsrun {{command}}\n{_LATER_LINES}",
}
"""The batch scripts of the wrappers that have one."""


class Ending(enum.Enum):
    PAUSE = "pause"
    TIME_LIMIT = "limit"
    CANCELLATION = "cancel"
    LOST_NODE = "lost"


class Case(NamedTuple):
    program: str
    wrapper: Wrapper
    ending: Ending
    moves: bool = False
    """Whether a stopped run must continue on another machine."""
    saves_on_sigterm: bool = True
    tasks: int = 1

    def __str__(self) -> str:
        suffix = "" if self.saves_on_sigterm else "-periodic"
        return f"{self.program}-{self.wrapper.value}-{self.ending.value}{suffix}"

    @property
    def must_save_when_stopped(self) -> bool:
        return self.saves_on_sigterm and self.ending is not Ending.LOST_NODE and self.program != "trainer_jit_ddp"

    @property
    def has_later_lines(self) -> bool:
        return EXPORTED in SCRIPTS.get(self.wrapper, "")


_TABLE = """
            direct  script  tee     uv      srun    container
pytorch     pause   limit+  cancel  lost    pause+  limit
trainer     limit   cancel+ lost    pause+  limit+  cancel
lightning   cancel+ lost    pause   limit   cancel  lost
torchrun    lost    pause   limit+  cancel+ lost    pause+
accelerate  pause+  limit   cancel+ lost    limit   cancel+
"""
"""Each cell is an ending. With a +, the next run is on another machine."""


def _parse(table: str) -> list[Case]:
    wrappers, *rows = (line.split() for line in table.strip().splitlines())
    return [
        Case(program, Wrapper(wrapper), Ending(cell.removesuffix("+")), moves=cell.endswith("+"))
        for program, *cells in rows
        for wrapper, cell in zip(wrappers, cells, strict=True)
    ]


PAIRWISE_CASES = _parse(_TABLE)
PERIODIC_CASES = [
    Case("pytorch", Wrapper.TEE, Ending.PAUSE, moves=True, saves_on_sigterm=False),
    Case("trainer", Wrapper.SRUN, Ending.PAUSE, saves_on_sigterm=False),
    Case("lightning", Wrapper.SCRIPT, Ending.CANCELLATION, saves_on_sigterm=False),
    Case("torchrun", Wrapper.DIRECT, Ending.CANCELLATION, saves_on_sigterm=False),
]
"""Programs that save only at intervals, as the libraries do by default. Those with a slow save are stopped in it."""
TWO_RANK_CASES = [
    # The deadlock leaves an unfinished checkpoint directory, from which the next run would try to resume.
    Case("trainer_jit_ddp", Wrapper.DIRECT, Ending.CANCELLATION),
    Case("trainer_ddp", Wrapper.SCRIPT, Ending.PAUSE, moves=True),
    Case("lightning_ddp", Wrapper.DIRECT, Ending.PAUSE),
    Case("lightning_ddp", Wrapper.SRUN, Ending.CANCELLATION, tasks=2),
]
CASES = PAIRWISE_CASES + PERIODIC_CASES + TWO_RANK_CASES

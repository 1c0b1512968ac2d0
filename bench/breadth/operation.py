"""The rows of the benchmark's tables, and the sizes of their inputs."""

import random
from enum import Enum, StrEnum
from typing import NamedTuple

LARGE = 1000
"""How many times larger the large input is than the small one."""


class Size(Enum):
    """A dimension of the input, with its unit and nominal small value. An operation reads it as `$QUEUE` and so on."""

    QUEUE = ("jobs in the queue", 4)
    HISTORY = ("jobs in the history", 10)
    TASKS = ("tasks in an array", 1)
    FILES = ("files of 1 kB", 2)
    BYTES = ("bytes in a file", 16_000)

    def __init__(self, unit: str, nominal: int) -> None:
        self.unit, self.nominal = unit, nominal


Sizes = dict[Size, int]


def draw_sizes(seed: int, factor: float) -> Sizes:
    """Return `factor` times the small sizes, which the seed varies by up to a tenth."""
    rng = random.Random(seed)
    return {size: max(1, round(size.nominal * rng.uniform(0.9, 1.1) * factor)) for size in Size}


class Interface(StrEnum):
    """Where and how an operation runs. All but `ADMIN` are used by an ordinary user."""

    HOST = "host"
    LAPTOP = "laptop"
    ADMIN = "admin"
    PYTHON = "python"
    LAPTOP_PYTHON = "laptop-python"
    REST = "rest"
    WEB = "web"


class Operation(NamedTuple):
    """One thing that a user does. Only `code` is timed, and it must exit with 0.

    Each run gets an empty directory `~/tmp`. `prepare` and `check` are shell commands, which may use checks.sh.
    """

    code: str
    check: str
    """Succeeds if the operation did its work, and then undoes what would disturb later operations."""
    grows: Size | None = None
    """The size with which the operation's result or work must grow. Without one, its cost should be constant."""
    prepare: str = ""
    """Runs before each run. What it prints becomes `$NEW`."""
    note: str = ""
    """A remark on what the code does not show."""


class Case(NamedTuple):
    """An operation through one interface."""

    interface: Interface
    operation: Operation

    @property
    def name(self) -> str:
        """The label in the report, which `--only` searches."""
        note = self.operation.note
        return f"{self.interface}: {self.operation.code}{f'  # {note}' if note else ''}"


def through(interfaces: tuple[Interface, ...], *operations: Operation) -> list[Case]:
    """Return each operation through each of the interfaces."""
    return [Case(interface, operation) for operation in operations for interface in interfaces]

"""The role of each process of a step, which decides when a stop reaches it. Pure code.

The *program* is the first process on each branch of the tree that is no wrapper:

    bash job.sh                     SCRIPT
    |-- uv run torchrun ...         LAUNCHER
    |   `-- torchrun ...            LAUNCHER
    |       `-- python train.py     CATCHER, or PLAIN without a handler
    |           `-- (DataLoader)    WORKER, although it has a handler too
    `-- tee train.log               FILTER
"""

import enum
import posixpath
import re
import signal
from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass, field


class Role(enum.Enum):
    """The part that a process plays in a run."""

    SCRIPT = "A wrapper that would start its next command, such as a shell without a trap for SIGTERM."
    TRAPPING_SCRIPT = "A shell that has said what SIGTERM means."
    LAUNCHER = "A wrapper that ends when its programs have."
    SRUN = "The wrapper of programs in another step."
    CATCHER = "A program that catches or ignores SIGTERM."
    PLAIN = "A program that SIGTERM kills."
    BACKGROUND = "A plain program in the background of a trapping script, which may want to signal it."
    WORKER = "A descendant of a program."
    FILTER = "A reader of a program's output."


@dataclass
class Node:
    """A process with its children."""

    pid: int
    argv: list[str]
    caught: Set[int] = frozenset()
    ignored: Set[int] = frozenset()
    input_pipe: str = ""
    output_pipes: Set[str] = frozenset()
    children: list[Node] = field(default_factory=list)

    def walk(self) -> Iterator[Node]:
        """Yield this process and its descendants, parents first."""
        waiting = [self]
        while waiting:
            yield (node := waiting.pop())
            waiting += node.children


SHELLS = frozenset({"sh", "bash", "dash", "ash", "zsh", "ksh", "mksh", "csh", "tcsh", "fish"})
_SEQUENCERS = frozenset({"make", "xargs", "parallel", "just"})
_LAUNCHERS = frozenset({
    "uv", "uvx", "conda", "mamba", "micromamba", "pixi", "poetry", "pdm", "hatch",
    "timeout", "time", "flock", "setsid", "unshare", "xvfb-run",
    "podman", "conmon", "crun", "runc", "catatonit", "tini", "dumb-init", "bwrap", "enroot",
    "apptainer", "singularity", "starter", "starter-suid", "appinit", "sinit", "Apptainer runtime parent",
    "Singularity runtime parent",
    "torchrun", "torch.distributed.run", "torch.distributed.launch", "accelerate", "accelerate-launch",
    "accelerate.commands.launch", "deepspeed", "deepspeed.launcher.launch",
    "mpirun", "mpiexec", "mpiexec.hydra", "hydra_pmi_proxy", "orterun", "prterun",
})  # fmt: skip
_INTERPRETER = re.compile(r"python[0-9.]*t?|perl")
_OPTIONS_WITH_VALUE = ("-X", "-W")


def find_command(argv: list[str]) -> str:
    """Return the name of a command. For an interpreter, it is that of the script or module."""
    name, *arguments = argv or [""]
    name = posixpath.basename(name.partition(": ")[0]).removeprefix("-")  # Apptainer adds a title, and login a dash.
    if _INTERPRETER.fullmatch(name):
        operands = (
            index
            for index, word in enumerate(arguments)
            if not word.startswith("-") and argv[index] not in _OPTIONS_WITH_VALUE
        )
        if (index := next(operands, None)) is not None:
            name, *arguments = posixpath.basename(arguments[index]), *arguments[index + 1 :]
    is_flurm = name == "flurm" or name.startswith("flurm.")
    # In a container, srun is a shell script.
    if (is_flurm or name in SHELLS) and [*map(posixpath.basename, arguments[:1])] == ["srun"]:
        return "srun"
    return name


def may_start_commands(argv: list[str]) -> bool:
    """Return whether a command goes on to another one when its child has ended."""
    return find_command(argv) in SHELLS | _SEQUENCERS


def assign_roles(roots: Iterable[Node]) -> list[tuple[Node, Role]]:
    """Return every process with its role, parents first."""
    roles = [pair for root in roots for pair in _assign_branch(root, is_below_trap=False)]
    filters = _find_filters(roles)
    return [(node, Role.FILTER if node.pid in filters else role) for node, role in roles]


def _assign_branch(node: Node, *, is_below_trap: bool) -> Iterator[tuple[Node, Role]]:
    role = _find_own_role(node)
    # A shell without job control starts its background commands with SIGQUIT ignored.
    if role is Role.PLAIN and is_below_trap and signal.SIGQUIT in node.ignored:
        role = Role.BACKGROUND
    yield node, role
    for child in node.children:
        if role in (Role.SCRIPT, Role.TRAPPING_SCRIPT, Role.LAUNCHER):
            yield from _assign_branch(child, is_below_trap=is_below_trap or role is Role.TRAPPING_SCRIPT)
        # A driver without a handler, as with torch.multiprocessing.spawn, has its programs below it.
        elif role is Role.PLAIN and any(map(_has_own_handler, child.walk())):
            yield from _assign_branch(child, is_below_trap=False)
        else:
            yield from ((worker, Role.WORKER) for worker in child.walk())


def _find_own_role(node: Node) -> Role:
    command = find_command(node.argv)
    if command == "srun":
        return Role.SRUN
    if command in SHELLS:
        return Role.TRAPPING_SCRIPT if _has_own_handler(node) or signal.SIGTERM in node.ignored else Role.SCRIPT
    if command in _SEQUENCERS:
        return Role.SCRIPT
    if command in _LAUNCHERS and node.children:
        return Role.LAUNCHER
    return Role.CATCHER if signal.SIGTERM in node.caught | node.ignored else Role.PLAIN


def _has_own_handler(node: Node) -> bool:
    """Return whether a handler is meant for SIGTERM. An EXIT trap of bash and a DataLoader worker catch faults too."""
    return signal.SIGTERM in node.caught and signal.SIGSEGV not in node.caught


def _find_filters(roles: list[tuple[Node, Role]]) -> set[int]:
    """Return the processes that read the output of a program or its wrapper, also through others, and those below."""
    savers = {node.pid for node, role in roles if role in (Role.CATCHER, Role.SRUN)}
    program_pipes = _list_outputs(node for node, _ in roles if node.pid in savers)
    wrappers = (Role.SCRIPT, Role.TRAPPING_SCRIPT, Role.LAUNCHER)
    wrapper_pipes = _list_outputs(node for node, role in roles if role in wrappers)
    filters: set[int] = set()

    def is_filter(node: Node) -> bool:
        # A wrapper may also feed a program, as in `(echo a; echo b) | train`.
        has_saver = any(each.pid in savers for each in node.walk())
        return node.input_pipe in program_pipes or (node.input_pipe in wrapper_pipes and not has_saver)

    candidates = [node for node, role in roles if role not in (Role.WORKER, Role.SRUN)]
    while found := [each for node in candidates if node.pid not in filters and is_filter(node) for each in node.walk()]:
        filters.update(node.pid for node in found)
        program_pipes |= _list_outputs(found)
    return filters


def _list_outputs(nodes: Iterable[Node]) -> set[str]:
    return {pipe for node in nodes for pipe in node.output_pipes}

"""Values that ask what an option takes: `--hint=help`, `--gres=list`. The command answers and does nothing else.

`--autocomplete=TEXT`, by which Slurm's bash completion asks for the options themselves, is answered here too.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from flurm.client.errors import CommandError, Refused
from flurm.client.help import parse_as
from flurm.client.options import Argument, Option, UsageError

if TYPE_CHECKING:
    from flurm.client.connection import Controller

__all__ = ["FOR_GRES", "answered", "gres_lines"]

FOR_GRES = ("help", "list")
_MAY_ASK = re.compile(r"(?:^|[=,])(?:help|list)$", re.IGNORECASE)
_ENDINGS = {Argument.NONE: ("",), Argument.REQUIRED: ("=",), Argument.OPTIONAL: ("=", " ")}
_LIST = (
    "LIST has one entry per task on a node: IDs for map_* (such as 0,2), hexadecimal masks for mask_* (such as 0x3*2)."
)


def answered(name: str, options: Sequence[Option], argv: list[str], controller: Callable[[], Controller]) -> int | None:
    """The exit status, which is that of Slurm's command; None where nothing is asked. Raises CommandError."""
    first, _, typed = "=".join(argv[:2]).partition("=")
    if first == "--autocomplete":
        print(*_completions(options, typed), sep="\n")
        return 0
    try:
        given = parse_as(name, options, argv)[0] if any(map(_MAY_ASK.search, argv)) else []
    except UsageError:  # the command tells of it
        return None
    for dest, value in given:
        if answer := _answer(dest, (value or "").lower().rpartition(",")[2], controller):
            print(*answer[1], sep="\n")
            return answer[0]
    return None


def gres_lines(controller: Controller) -> list[str]:
    """The kinds of generic resources that are declared, or that nodes have. Raises CommandError."""
    from protocol.constants import MessageType
    from protocol.messages import BuildInfoResponse, LastUpdate, NodeInfoRequest, NodeInfoResponse

    try:
        declared = controller.fetch(BuildInfoResponse, MessageType.REQUEST_BUILD_INFO, LastUpdate()).gres_plugins
        nodes = controller.fetch(NodeInfoResponse, MessageType.REQUEST_NODE_INFO, NodeInfoRequest()).node_array
    except Refused as error:
        raise CommandError(f"error: cannot list the generic resource (GRES) types: {error}") from error
    texts = filter(None, (declared, *(node.gres for node in nodes if node)))
    kinds = dict.fromkeys(re.findall(r"(?:^|,)([A-Za-z][^:,(]*)", ",".join(texts)))
    return ["Valid gres options are:", *(f"{each}[[:type]:count]" for each in kinds)]


def _answer(dest: str, word: str, controller: Callable[[], Controller]) -> tuple[int, Iterable[str]] | None:
    match dest, word:
        case "gres", _ if word in FOR_GRES:
            return 0, gres_lines(controller())
        case "json" | "yaml", "list":
            from flurm.client.documents import VERSIONS

            return 0, VERSIONS
        case "hint", "help":
            from flurm.client.job_fields.layout import HINTS

            return 1, _listing("--hint selects how tasks use the cores and threads of a node", HINTS)
        case "mem_bind", "help":
            from flurm.client.job_fields.layout import MEM_BINDS

            return 255, [*_listing("--mem-bind binds tasks to the memory of NUMA nodes", ["quiet", *MEM_BINDS]), _LIST]
        case "cpu_bind", "help":
            from flurm.client.srun.launch import CPU_BINDS

            return 1, [
                *_listing("--cpu-bind binds tasks to CPUs (ldom means a NUMA node)", ["quiet", *CPU_BINDS]),
                _LIST,
            ]
    return None


def _listing(purpose: str, words: Iterable[str]) -> Iterator[str]:
    yield f"{purpose}. It accepts a comma-separated list of:"
    yield from (f"  {each}:LIST" if each.startswith(("map_", "mask_")) else f"  {each}" for each in words)


def _completions(options: Sequence[Option], typed: str) -> list[str]:
    known = {f"-{letter}": Argument.NONE for each in options for letter in each.short if typed == "-"}
    known |= {f"--{long}": each.argument for each in options for long in each.longs}
    known |= dict.fromkeys(("--help", "--usage", "--version"), Argument.NONE)
    return [word + end for word, argument in known.items() if typed and typed in word for end in _ENDINGS[argument]]

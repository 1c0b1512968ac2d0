"""Help for option values, such as `--hint=help` and `--gres=list`, after which a command exits.

This module also handles `--autocomplete=TEXT`, which Slurm's bash completion uses to list options.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from flurm.client.errors import CommandError, RpcError
from flurm.client.help import parse_command_line
from flurm.client.options import Argument, Option, UsageError

if TYPE_CHECKING:
    from flurm.client.connection import ControllerClient


GRES_HELP_VALUES = ("help", "list")
_HELP_VALUE_PATTERN = re.compile(r"(?:^|[=,])(?:help|list)$", re.IGNORECASE)
_COMPLETION_SUFFIXES = {Argument.NONE: ("",), Argument.REQUIRED: ("=",), Argument.OPTIONAL: ("=", " ")}
_LIST_HELP = (
    "LIST has one entry per task on a node: IDs for map_* (such as 0,2), hexadecimal masks for mask_* (such as 0x3*2)."
)


def handle_option_help(
    name: str, options: Sequence[Option], argv: list[str], controller: Callable[[], ControllerClient]
) -> int | None:
    """Print help for a request such as `--hint=help`, or completions for `--autocomplete`.

    Returns the exit status that Slurm's command `name` would, or None if no help was requested. Raises CommandError.
    """
    first, _, partial_option = "=".join(argv[:2]).partition("=")
    if first == "--autocomplete":
        print(*_completions(options, partial_option), sep="\n")
        return 0
    try:
        parsed = parse_command_line(name, options, argv)[0] if any(map(_HELP_VALUE_PATTERN.search, argv)) else []
    except UsageError:  # The command itself reports this.
        return None
    for dest, value in parsed:
        if result := _help_for_option(dest, (value or "").lower().rpartition(",")[2], controller):
            print(*result[1], sep="\n")
            return result[0]
    return None


def gres_help_lines(controller: ControllerClient) -> list[str]:
    """Return help lines listing the GRES types that are configured or on a node. Raises CommandError."""
    from protocol.constants import MessageType
    from protocol.messages.common import LastUpdate
    from protocol.messages.config import BuildInfoResponse
    from protocol.messages.nodes import NodeInfoRequest, NodeInfoResponse

    try:
        declared = controller.fetch(BuildInfoResponse, MessageType.REQUEST_BUILD_INFO, LastUpdate()).gres_plugins
        nodes = controller.fetch(NodeInfoResponse, MessageType.REQUEST_NODE_INFO, NodeInfoRequest()).node_array
    except RpcError as error:
        raise CommandError(f"error: cannot list the generic resource (GRES) types: {error}") from error
    texts = filter(None, (declared, *(node.gres for node in nodes if node)))
    kinds = dict.fromkeys(re.findall(r"(?:^|,)([A-Za-z][^:,(]*)", ",".join(texts)))
    return ["Valid gres options are:", *(f"{kind}[[:type]:count]" for kind in kinds)]


def _help_for_option(
    dest: str, value: str, controller: Callable[[], ControllerClient]
) -> tuple[int, Iterable[str]] | None:
    """Return the exit status and help lines for an option value, or None if it is not a help request."""
    match dest, value:
        case "gres", _ if value in GRES_HELP_VALUES:
            return 0, gres_help_lines(controller())
        case "json" | "yaml", "list":
            from flurm.client.structured_output import VERSIONS

            return 0, VERSIONS
        case "hint", "help":
            from flurm.client.job_fields.task_layout import HINTS

            return 1, _format_choices("--hint selects how tasks use the cores and threads of a node", HINTS)
        case "mem_bind", "help":
            from flurm.client.job_fields.task_layout import MEM_BINDS

            return 255, [
                *_format_choices("--mem-bind binds tasks to the memory of NUMA nodes", ["quiet", *MEM_BINDS]),
                _LIST_HELP,
            ]
        case "cpu_bind", "help":
            from flurm.client.srun.launch import CPU_BINDS

            return 1, [
                *_format_choices("--cpu-bind binds tasks to CPUs (ldom means a NUMA node)", ["quiet", *CPU_BINDS]),
                _LIST_HELP,
            ]
    return None


def _format_choices(purpose: str, choices: Iterable[str]) -> Iterator[str]:
    """Yield help lines for an option: the sentence `purpose`, then one accepted value per line."""
    yield f"{purpose}. It accepts a comma-separated list of:"
    yield from (f"  {choice}:LIST" if choice.startswith(("map_", "mask_")) else f"  {choice}" for choice in choices)


def _completions(options: Sequence[Option], partial_option: str) -> list[str]:
    """Return the option spellings that contain `partial_option`, for bash completion."""
    argument_by_flag = {
        f"-{letter}": Argument.NONE for option in options for letter in option.short if partial_option == "-"
    }
    argument_by_flag |= {f"--{long}": option.argument for option in options for long in option.longs}
    argument_by_flag |= dict.fromkeys(("--help", "--usage", "--version"), Argument.NONE)
    return [
        flag + suffix
        for flag, argument in argument_by_flag.items()
        if partial_option and partial_option in flag
        for suffix in _COMPLETION_SUFFIXES[argument]
    ]

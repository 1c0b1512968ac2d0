"""`scontrol setdebug`, `setdebugflags` and `schedloglevel`: what the controller logs, or with `nodes=` node daemons."""

from __future__ import annotations

from collections.abc import Callable

from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.scontrol.entities import simple
from flurm.client.scontrol.pairs import at_most_one
from flurm.config.show_fields import DEBUG_FLAGS
from protocol.constants import MessageType
from protocol.hostlist import HostlistError, expand
from protocol.messages import SetDebugFlags, SetDebugLevel
from protocol.schema import Record

__all__ = ["set_flags", "set_level", "set_scheduler_level"]

_LEVELS = ("quiet", "fatal", "error", "info", "verbose", "debug", "debug2", "debug3", "debug4", "debug5")


def set_level(words: list[str], controller: Callable[[], Controller]) -> int:
    """`setdebug LEVEL [nodes=NAMES]`."""
    words, nodes = _without_nodes(words, "setdebug")
    word = (at_most_one(words, "setdebug") or "").lower()
    if word not in _LEVELS and not (word.isdecimal() and int(word) < len(_LEVELS)):
        raise CommandError(f"invalid debug level: {words[0]}")
    record = SetDebugLevel(debug_level=int(word) if word.isdecimal() else _LEVELS.index(word))
    return _tell(controller(), nodes, MessageType.REQUEST_SET_DEBUG_LEVEL, record, "slurm_set_debug_level error")


def set_flags(words: list[str], controller: Callable[[], Controller]) -> int:
    """`setdebugflags +FLAG -FLAG ... [nodes=NAMES]`: each word sets or clears one."""
    words, nodes = _without_nodes(words, "setdebugflags")
    by_name = {name.lower(): bit for name, bit in DEBUG_FLAGS.items()}
    masks = {"+": 0, "-": 0}
    for word in words:
        bits = [by_name.get(name) for name in word[1:].lower().split(",")]
        if word[:1] not in masks or None in bits:
            raise CommandError(f"invalid debug flag: {word}")
        for bit in bits:
            masks[word[0]] |= bit or 0
    record = SetDebugFlags(debug_flags_plus=masks["+"], debug_flags_minus=masks["-"])
    return _tell(controller(), nodes, MessageType.REQUEST_SET_DEBUG_FLAGS, record, "slurm_set_debug_flags error")


def set_scheduler_level(words: list[str], controller: Callable[[], Controller]) -> int:
    """`schedloglevel 0|1`."""
    if (word := at_most_one(words, "schedloglevel")) is None:
        raise CommandError("too few arguments for keyword:schedloglevel")
    levels = {"disable": 0, "0": 0, "enable": 1, "1": 1}
    if word.lower() not in levels:
        raise CommandError(f"invalid schedlog level: {word}")
    record = SetDebugLevel(debug_level=levels[word.lower()])
    return simple(controller(), MessageType.REQUEST_SET_SCHEDLOG_LEVEL, record, "slurm_set_schedlog_level error")


def _without_nodes(words: list[str], keyword: str) -> tuple[list[str], list[str]]:
    """The other words, and the nodes that the last one names."""
    if not words:
        raise CommandError(f"too few arguments for keyword:{keyword}")
    key, _, text = words[-1].partition("=")
    if key.lower() not in ("node", "nodes") or not words[1:]:
        return words, []
    try:
        nodes = expand(text)
    except HostlistError as error:
        raise CommandError(f"Invalid hostlist: {text}: {error}") from error
    if not nodes:  # an unset variable does not mean the controller
        raise CommandError("scontrol: error: nodes= requires at least one node name")
    return words[:-1], nodes


def _tell(controller: Controller, nodes: list[str], msg_type: MessageType, record: Record, failure: str) -> int:
    if not nodes:
        return simple(controller, msg_type, record, failure)
    from flurm.client.steps.nodes import Nodes

    answers = Nodes(controller, nodes).ask_all(msg_type, record)
    if failed := [f"{failure}: {name}: {its}" for name, its in answers.items() if isinstance(its, Refused)]:
        raise CommandError("\n".join(failed))
    return 0

"""Which nodes and partitions sinfo shows."""

from __future__ import annotations

import re
from collections.abc import Callable

import msgspec

from flurm.bridge.states import NODE_STATE_WORDS
from flurm.client.errors import CommandError
from protocol.constants import NODE_STATE_BASE, NodeState, NodeStateFlag
from protocol.hostlist import expand
from protocol.messages import NodeInfo

__all__ = ["STATE_WORDS", "Request", "understood"]

Test = Callable[[int], bool]
_N, _F = NodeState, NodeStateFlag
_AT_WORK = (_N.ALLOCATED, _N.MIXED)


class Request(msgspec.Struct):
    """A command line, understood."""

    options: dict[str, str | None]
    nodes: set[str] | None = None
    states: list[list[Test]] | None = None
    """Of one of these lists a node's state must fulfil all."""
    partitions: set[str] | None = None

    def has(self, name: str) -> bool:
        """Whether the option was given."""
        return name in self.options

    def shows(self, node: NodeInfo) -> bool:
        """Whether the node may be counted."""
        silent = bool(node.node_state & _F.NO_RESPOND)
        return not (
            (self.nodes is not None and node.name not in self.nodes)
            or (self.has("dead") and not silent)
            or (self.has("responding") and silent)
            or (self.states is not None and not any(all(test(node.node_state) for test in one) for one in self.states))
        )


def understood(options: dict[str, str | None]) -> Request:
    """The request that the options are. Raises CommandError, HostlistError."""
    request = Request(options)
    if (nodes := options.get("nodes")) is not None:
        request.nodes = set(expand(nodes))
    if (parts := options.get("partition")) is not None:
        request.partitions = {each.strip() for each in parts.split(",")}
    if (words := options.get("states")) is not None:
        request.states = _tests(words)
    elif "list_reasons" in options:
        request.states = _tests("down,drain,fail")
    return request


def _tests(text: str) -> list[list[Test]] | None:
    """`idle,alloc`: one of them; `idle+planned` and `idle&planned`: both; None: any state. Raises CommandError."""
    words = [word.strip() for word in re.split("[,&+]", text) if word.strip()]
    if "all" in (word.lower() for word in words):
        return None
    tests = [_not(_test(word[1:])) if word.startswith("~") else _test(word) for word in words]
    return [tests] if tests and re.search("[&+]", text) else [[test] for test in tests]


def _not(test: Test) -> Test:
    return lambda state: not test(state)


def _base(*states: int) -> Test:
    return lambda state: state & NODE_STATE_BASE in states


def _flag(flag: int) -> Test:
    return lambda state: bool(state & flag)


def _drained(state: int) -> bool:
    return bool(state & _F.DRAIN) and state & NODE_STATE_BASE not in _AT_WORK


def _draining(state: int) -> bool:
    return bool(state & _F.DRAIN) and state & NODE_STATE_BASE in _AT_WORK


_STATES: tuple[tuple[str, Test], ...] = (
    ("down", _base(_N.DOWN)),
    ("idle", _base(_N.IDLE)),
    ("allocated", _base(*_AT_WORK)),
    ("mixed", _base(_N.MIXED)),
    ("future futr", _base(_N.FUTURE)),
    ("unknown", _base(_N.UNKNOWN)),
    ("drain", _flag(_F.DRAIN)),
    ("drained", _drained),
    ("draining drng", _draining),
    ("completing", _flag(_F.COMPLETING)),
    ("cloud", _flag(_F.CLOUD)),
    ("perfctrs npc", _base()),
    ("no_respond", _flag(_F.NO_RESPOND)),
    ("reserved resv", _flag(_F.RES)),
    ("planned plnd", _flag(_F.PLANNED)),
    ("powering_down", _flag(_F.POWERING_DOWN)),
    ("powered_down", _flag(_F.POWERED_DOWN)),
    ("power_down", _flag(_F.POWER_DOWN)),
    ("powering_up", _flag(_F.POWERING_UP)),
    ("fail failing", _flag(_F.FAIL)),
    ("maint maintenance", _flag(_F.MAINT)),
    ("reboot boot reboot_requested", _flag(_F.REBOOT_REQUESTED)),
    ("reboot^ boot^ reboot_issued", _flag(_F.REBOOT_ISSUED)),
    ("power_up", _flag(_F.POWER_UP)),
    ("inval invalid_reg", _flag(_F.INVALID_REG)),
    ("blocked", _flag(_F.BLOCKED)),
    ("external", _flag(_F.EXTERNAL)),
    ("dynamic_future", _flag(_F.DYNAMIC_FUTURE)),
    ("dynamic_norm", _flag(_F.DYNAMIC_NORM)),
)
"""The words of `-t`, which may be shortened: the first that fits counts."""
STATE_WORDS = tuple(names.split()[0] for names, _ in _STATES)


def _test(word: str) -> Test:
    for names, test in _STATES:
        if word and any(name.startswith(word.lower()) for name in names.split()):
            return test
    raise CommandError(f'sinfo: error: Bad state string: "{word}"\nsinfo: error: valid states: {NODE_STATE_WORDS}')

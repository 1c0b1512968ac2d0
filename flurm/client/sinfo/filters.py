"""sinfo's node, partition and state filters."""

import re
from collections.abc import Callable

import msgspec

from flurm.client.errors import CommandError
from flurm.slurm.state_names import NODE_STATE_NAMES
from protocol.constants import NODE_STATE_BASE, NodeState, NodeStateFlag
from protocol.hostlist import expand
from protocol.messages.nodes import NodeInfo

StatePredicate = Callable[[int], bool]
_N, _F = NodeState, NodeStateFlag
_BUSY_STATES = (_N.ALLOCATED, _N.MIXED)


class SinfoRequest(msgspec.Struct):
    """A parsed sinfo command line."""

    options: dict[str, str | None]
    nodes: set[str] | None = None
    states: list[list[StatePredicate]] | None = None
    """A node's state must satisfy every predicate of at least one of these lists."""
    partitions: set[str] | None = None

    def has(self, name: str) -> bool:
        """Return whether the option was given."""
        return name in self.options

    def matches(self, node: NodeInfo) -> bool:
        """Return whether the node passes the filters."""
        is_unresponsive = bool(node.node_state & _F.NO_RESPOND)
        return not (
            (self.nodes is not None and node.name not in self.nodes)
            or (self.has("dead") and not is_unresponsive)
            or (self.has("responding") and is_unresponsive)
            or (
                self.states is not None
                and not any(all(predicate(node.node_state) for predicate in clause) for clause in self.states)
            )
        )


def build_request(options: dict[str, str | None]) -> SinfoRequest:
    """Build a request and its filters from parsed options. Raises CommandError or HostlistError."""
    request = SinfoRequest(options)
    if (nodes := options.get("nodes")) is not None:
        request.nodes = set(expand(nodes))
    if (partitions := options.get("partition")) is not None:
        request.partitions = {name.strip() for name in partitions.split(",")}
    if (states := options.get("states")) is not None:
        request.states = _parse_state_filter(states)
    elif "list_reasons" in options:
        request.states = _parse_state_filter("down,drain,fail")
    return request


def _parse_state_filter(text: str) -> list[list[StatePredicate]] | None:
    """Parse `--states`, in which `,` means or, and `+` and `&` mean and.

    Returns None for `all`. Raises CommandError.
    """
    tokens = [token.strip() for token in re.split("[,&+]", text) if token.strip()]
    if "all" in (token.lower() for token in tokens):
        return None
    predicates = [
        _negate(_lookup_state_predicate(token[1:])) if token.startswith("~") else _lookup_state_predicate(token)
        for token in tokens
    ]
    return [predicates] if predicates and re.search("[&+]", text) else [[predicate] for predicate in predicates]


def _negate(predicate: StatePredicate) -> StatePredicate:
    return lambda state: not predicate(state)


def _match_base_state(*states: int) -> StatePredicate:
    """Return a test for whether a node state, ignoring its flags, is one of `states`."""
    return lambda state: state & NODE_STATE_BASE in states


def _match_flag(flag: int) -> StatePredicate:
    """Return a test for whether a node state has `flag` set."""
    return lambda state: bool(state & flag)


def _is_drained(state: int) -> bool:
    """Return whether a node state has the DRAIN flag and is neither ALLOCATED nor MIXED."""
    return bool(state & _F.DRAIN) and state & NODE_STATE_BASE not in _BUSY_STATES


def _is_draining(state: int) -> bool:
    """Return whether a node state has the DRAIN flag and is still ALLOCATED or MIXED."""
    return bool(state & _F.DRAIN) and state & NODE_STATE_BASE in _BUSY_STATES


_STATES: tuple[tuple[str, StatePredicate], ...] = (
    ("down", _match_base_state(_N.DOWN)),
    ("idle", _match_base_state(_N.IDLE)),
    ("allocated", _match_base_state(*_BUSY_STATES)),
    ("mixed", _match_base_state(_N.MIXED)),
    ("future futr", _match_base_state(_N.FUTURE)),
    ("unknown", _match_base_state(_N.UNKNOWN)),
    ("drain", _match_flag(_F.DRAIN)),
    ("drained", _is_drained),
    ("draining drng", _is_draining),
    ("completing", _match_flag(_F.COMPLETING)),
    ("cloud", _match_flag(_F.CLOUD)),
    ("perfctrs npc", _match_base_state()),
    ("no_respond", _match_flag(_F.NO_RESPOND)),
    ("reserved resv", _match_flag(_F.RES)),
    ("planned plnd", _match_flag(_F.PLANNED)),
    ("powering_down", _match_flag(_F.POWERING_DOWN)),
    ("powered_down", _match_flag(_F.POWERED_DOWN)),
    ("power_down", _match_flag(_F.POWER_DOWN)),
    ("powering_up", _match_flag(_F.POWERING_UP)),
    ("fail failing", _match_flag(_F.FAIL)),
    ("maint maintenance", _match_flag(_F.MAINT)),
    ("reboot boot reboot_requested", _match_flag(_F.REBOOT_REQUESTED)),
    ("reboot^ boot^ reboot_issued", _match_flag(_F.REBOOT_ISSUED)),
    ("power_up", _match_flag(_F.POWER_UP)),
    ("inval invalid_reg", _match_flag(_F.INVALID_REG)),
    ("blocked", _match_flag(_F.BLOCKED)),
    ("external", _match_flag(_F.EXTERNAL)),
    ("dynamic_future", _match_flag(_F.DYNAMIC_FUTURE)),
    ("dynamic_norm", _match_flag(_F.DYNAMIC_NORM)),
)
"""The state names of `-t`. They may be abbreviated, and the first match wins."""
STATE_NAMES = tuple(names.split()[0] for names, _ in _STATES)


def _lookup_state_predicate(token: str) -> StatePredicate:
    """Return the node state test for the first `sinfo -t` name that `token` abbreviates.

    Raises CommandError if there is none.
    """
    for names, predicate in _STATES:
        if token and any(name.startswith(token.lower()) for name in names.split()):
            return predicate
    raise CommandError(f'sinfo: error: Bad state string: "{token}"\nsinfo: error: valid states: {NODE_STATE_NAMES}')

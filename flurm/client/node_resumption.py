"""The outcome of resuming nodes, for `flurm resume` and the web UI.

As slurmctld does, the controller resumes the nodes that it can, and reports an error if any other was in service.
"""

from collections.abc import Iterable

from protocol import hostlist
from protocol.constants import NodeStateFlag
from protocol.messages.nodes import NodeInfo

_OUT_OF_SERVICE = NodeStateFlag.DRAIN | NodeStateFlag.FAIL | NodeStateFlag.INVALID_REG


def explain_unresumed(names: str, nodes: Iterable[NodeInfo | None]) -> str | None:
    """Say which of the named nodes remain out of service after that error, or return None if none does."""
    known = {node.name: node for node in nodes if node and node.name}
    named = set(hostlist.expand_untrusted(names))
    # Any other word, such as ALL or a feature, may stand for every node.
    selected = [known[name] for name in sorted(named if named <= known.keys() else known)]
    if not (left := [node for node in selected if node.node_state & _OUT_OF_SERVICE]):
        return None
    reasons = "; ".join(dict.fromkeys(node.reason for node in left if node.reason))
    text = f"{hostlist.fold_sorted(node.name or '' for node in left)} cannot return to service yet"
    others = ". The other nodes are in service" if len(left) < len(selected) else ""
    return f"{text}{f': {reasons[:500]}' if reasons else ''}{others}."

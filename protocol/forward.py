"""Slurm's tree-based message forwarding (TreeWidth).

A sender splits its node list into at most `tree_width` branches. The first node of a branch, its head, receives the
request with the remaining nodes in the header, and relays it to them in the same way. The head's reply carries its own
response in the body and the other nodes' responses in `ret_list`.

`FanOut` is a pure state machine for both senders and relays. `start`, `on_reply` and `on_failure` return the requests
to send next, and `on_timeout` ends the wait. Once `is_done` is true, `replies` has exactly one item per node. At most
`MAX_IN_FLIGHT` requests are outstanding, and each node gets at most one direct request.

The following behaviour was observed with libslurm 22.05 and 24.11 (listen-only nodes, widths 2, 3 and 5, up to 30
nodes) and with slurmd 22.05:

- 22.05 fills branches in order: first a head plus `tree_width` nodes each, then rounds of `tree_width` more.
- 24.11 balances the branches, longer ones first, and allows twice the message timeout per level.
- If a head fails, a 22.05 sender contacts the rest of the branch directly, while a relay promotes the next node.
- slurmd 22.05 forwards with timeout 0 and width 0, which means that the next node uses its own settings.
- The first relay stores its caller's address in `orig_addr`, and later relays preserve it.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec

from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.frame import Forward, Frame, RetItem
from protocol.hostlist import fold
from protocol.versions import Version
from protocol.wire import Address

DEFAULT_WIDTH = 16
DEFAULT_TIMEOUT_MS = 10_000
MAX_TIMEOUT_MS = 600_000
MAX_NODES = 0xFFFF
"""The header's count of forwarded nodes has 16 bits."""
MAX_IN_FLIGHT = 64
MAX_FAILED_HEADS = 4
"""After this many heads of a branch have failed, a relay contacts the remaining nodes directly."""
_REPLY_MARGIN_DIVISOR = 10
"""If the header has no tree depth, each hop reserves 1/N of its timeout for sending its own reply."""


class BranchRequest(NamedTuple):
    """A message to send to `node`, the first of a branch in Slurm's forwarding tree.

    `forward` names the nodes that it must relay the message to, and `timeout_ms` limits the wait for its reply.
    """

    node: str
    forward: Forward | None
    timeout_ms: int


class _Branch(NamedTuple):
    """A subtree of the forwarding tree: the node to contact and the nodes that it relays to."""

    head: str
    descendants: Sequence[str]
    heads_failed: int = 0


def split_branches(nodes: Sequence[str], width: int, version: int) -> list[Sequence[str]]:
    """Split `nodes` into at most `width` non-empty forwarding branches, as Slurm does in `version`."""
    node_count = len(nodes)
    if node_count <= width:
        sizes = [1] * node_count
    elif version >= Version.V24_11:
        sizes = [node_count // width + (index < node_count % width) for index in range(width)]
    else:
        sizes = _legacy_branch_sizes(node_count, width)
    subtrees, start = [], 0
    for size in sizes:
        subtrees.append(nodes[start : start + size])
        start += size
    return subtrees


def _legacy_branch_sizes(node_count: int, width: int) -> list[int]:
    """Return the node count of each forwarding tree branch, as Slurm computes it before 24.11.

    The time taken is independent of the node count.
    """
    base_size = width + 1
    if node_count <= width * base_size:
        full_branches, remainder = divmod(node_count, base_size)
        sizes = [base_size] * full_branches
        return [*sizes, remainder] if remainder > 0 else sizes
    rounds, extra = divmod(node_count - width * base_size, width * width)
    return [base_size + rounds * width + min(max(extra - index * width, 0), width) for index in range(width)]


def compute_tree_depth(node_count: int, width: int) -> int:
    """Return the number of levels that a forwarding tree of `width` needs to reach `node_count` nodes."""
    level, reached, level_size = 0, 0, 1
    while reached < node_count:
        level_size *= width
        reached += level_size
        level += 1
    return level


def tree_timeout_ms(node_count: int, width: int, message_timeout_ms: int, version: int) -> int:
    """Return the timeout that a sender gives each branch of a request to `node_count` nodes."""
    levels = 2 * max(compute_tree_depth(node_count, max(width, 1)), 1) if version >= Version.V24_11 else 1
    return min(message_timeout_ms * levels, MAX_TIMEOUT_MS)


def max_relay_timeout_ms(message_timeout_ms: int) -> int:
    """Return the longest time that a node may wait for the replies to a message that it forwards.

    This is the timeout of the largest forwarding tree of default width.
    """
    return tree_timeout_ms(MAX_NODES, DEFAULT_WIDTH, message_timeout_ms, Version.V24_11)


def make_forward_failure(name: str, error: int = Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR) -> RetItem:
    """Return the RESPONSE_FORWARD_FAILED item for a node that did not reply."""
    return RetItem(name, MessageType.RESPONSE_FORWARD_FAILED, error)


def make_forwarded_frame(frame: Frame, request: BranchRequest, origin: Address) -> Frame:
    """Copy a received frame for one branch, setting its forwarding header and the sender's address."""
    return msgspec.structs.replace(frame, forward=request.forward, ret_list=[], orig_addr=origin)


class FanOut:
    """State machine that distributes one request over a forwarding tree and collects the replies.

    `relay_name` is the name of the relaying node, or None for the original sender. A sender passes on the header's
    timeout and waits slightly longer. A relay gives each branch less time than it has itself, and leaves itself out of
    `nodes` because its own response is the reply body.

    Duplicate nodes are contacted once. `max_timeout_ms` caps the header's timeout. Raises ValueError for more than
    MAX_NODES nodes.
    """

    def __init__(
        self,
        header: Forward,
        nodes: Iterable[str],
        version: int,
        *,
        relay_name: str | None = None,
        max_timeout_ms: int = MAX_TIMEOUT_MS,
    ) -> None:
        """Prepare to distribute a request to `nodes` over Slurm's forwarding tree, without sending yet.

        `header` gives the tree's width, depth and timeout, which `max_timeout_ms` caps. `relay_name` is this node's
        name if it forwards the request, or None for the original sender. Raises ValueError for more than MAX_NODES
        nodes.
        """
        self._header = header
        self._version = version
        self._is_relay = relay_name is not None
        self._nodes = [name for name in dict.fromkeys(nodes) if name != relay_name]
        if len(self._nodes) > MAX_NODES:
            raise ValueError(
                f"cannot forward a request to {len(self._nodes)} nodes: a message header holds at most {MAX_NODES}"
            )
        self._width = header.tree_width or DEFAULT_WIDTH
        self._timeout_ms = min(header.timeout_ms or DEFAULT_TIMEOUT_MS, max_timeout_ms)
        self._deadline_s = 0.0
        self._queued: deque[_Branch] = deque()
        self._in_flight: dict[str, _Branch] = {}
        self._replies: dict[str, RetItem] = {}

    @property
    def is_done(self) -> bool:
        """Whether every node has replied or failed."""
        return len(self._replies) == len(self._nodes)

    @property
    def replies(self) -> list[RetItem]:
        """One item for each node that has replied or failed, in order of completion."""
        return list(self._replies.values())

    @property
    def deadline_s(self) -> float:
        """The time at which to call `on_timeout`, on the clock passed to `start`."""
        return self._deadline_s

    def start(self, now_s: float) -> list[BranchRequest]:
        """Split the nodes into forwarding branches, set the deadline and return the first requests to send."""
        margin_ms = 0 if self._is_relay else self._timeout_ms // _REPLY_MARGIN_DIVISOR
        self._deadline_s = now_s + (self._timeout_ms + margin_ms) / 1000
        for subtree in split_branches(self._nodes, self._width, self._version):
            self._queued.append(_Branch(subtree[0], subtree[1:]))
        return self._dispatch_queued(now_s)

    def on_reply(
        self, head: str, reply: RetItem, relayed_replies: Iterable[RetItem], now_s: float
    ) -> list[BranchRequest]:
        """Record the replies from one branch of the forwarding tree and return the next requests to send.

        `head` is the node that was contacted directly, and `reply` is its own response. The branch's other nodes count
        as failed if they are missing from `relayed_replies`.
        """
        branch = self._in_flight.pop(head, None)
        if branch is None:
            return []
        self._replies[head] = msgspec.structs.replace(reply, node_name=head)
        missing = set(branch.descendants)
        for item in relayed_replies:
            if item.node_name in missing:
                missing.discard(item.node_name)
                self._replies[item.node_name] = item
        self._mark_failed(name for name in branch.descendants if name in missing)
        return self._dispatch_queued(now_s)

    def on_failure(self, head: str, now_s: float) -> list[BranchRequest]:
        """Mark the node `head` as failed, reroute the nodes it was to forward to and return new requests."""
        branch = self._in_flight.pop(head, None)
        if branch is None:
            return []
        self._mark_failed([head])
        heads_failed = branch.heads_failed + 1
        # Like slurmd, a relay promotes the next node to head, but only a few times.
        if self._is_relay and branch.descendants and heads_failed < MAX_FAILED_HEADS:
            self._queued.append(_Branch(branch.descendants[0], branch.descendants[1:], heads_failed))
        else:
            self._queued.extend(_Branch(name, ()) for name in branch.descendants)
        return self._dispatch_queued(now_s)

    def on_timeout(self) -> None:
        """Mark all nodes that have not replied as failed."""
        self._queued.clear()
        self._in_flight.clear()
        self._mark_failed(name for name in self._nodes if name not in self._replies)

    def _dispatch_queued(self, now_s: float) -> list[BranchRequest]:
        """Return requests for queued branches up to the in-flight limit, or time out after the deadline."""
        remaining_ms = round((self._deadline_s - now_s) * 1000)
        if remaining_ms <= 0:
            self.on_timeout()
        requests = []
        while self._queued and len(self._in_flight) < MAX_IN_FLIGHT:
            branch = self._queued.popleft()
            self._in_flight[branch.head] = branch
            requests.append(
                BranchRequest(branch.head, self._make_branch_header(branch.descendants, remaining_ms), remaining_ms)
            )
        return requests

    def _make_branch_header(self, descendants: Sequence[str], remaining_ms: int) -> Forward | None:
        """Return a branch's forwarding header, or None if it has no descendants.

        Its timeout is shorter than `remaining_ms`, so that the reply arrives while we are still waiting.
        """
        if not descendants:
            return None
        levels = self._header.tree_depth
        branch_ms = remaining_ms - remaining_ms // _REPLY_MARGIN_DIVISOR
        if not self._is_relay:
            branch_ms = min(remaining_ms * _REPLY_MARGIN_DIVISOR // (_REPLY_MARGIN_DIVISOR + 1), self._timeout_ms)
        elif levels > 1:
            branch_ms = remaining_ms * (levels - 1) // levels
        return msgspec.structs.replace(
            self._header,
            nodes=fold(descendants),
            count=len(descendants),
            timeout_ms=max(branch_ms, 1),
            tree_width=self._width,
            tree_depth=max(levels - 1, 0) if self._is_relay else levels,
        )

    def _mark_failed(self, names: Iterable[str]) -> None:
        """Record RESPONSE_FORWARD_FAILED as the reply of each named node."""
        for name in names:
            self._replies[name] = make_forward_failure(name)

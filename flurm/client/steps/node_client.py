"""RPCs to node daemons, with address lookup, version selection and concurrent fan-out."""

import contextlib
import copy
import time
from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING

from flurm.client.connection import VERSION, ControllerClient
from flurm.client.errors import RpcError
from flurm.client.nodes import fetch_node, load_nodes, resolve_node_address
from flurm.net import rpc
from flurm.util.threads import create_thread_pool
from protocol import versions
from protocol.constants import NODE_STATE_BASE, MessageType, NodeState, NodeStateFlag
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.messages.nodes import NodeInfo
from protocol.schema import Record
from protocol.versions import Version

if TYPE_CHECKING:
    from flurm.client.remote.session import Session


MAX_CONCURRENT_RPCS = 32
MAX_SINGLE_LOOKUPS = 16
"""Up to this many nodes are looked up individually. For more, all nodes are fetched in one request."""
MAX_VERSION = Version.V24_11
"""The newest release whose node daemons these commands were tested with. The next three releases also accept it."""
_CRITICAL_RPCS = (MessageType.REQUEST_LAUNCH_TASKS, MessageType.REQUEST_FILE_BCAST)
"""A job fails if these are not delivered, so they wait up to MessageTimeout for a restarting daemon."""


class NodeClient:
    """An RPC client for a set of node daemons."""

    def __init__(
        self,
        controller: ControllerClient,
        names: Sequence[str],
        max_rpcs: int | None = None,
        timeout_s: float | None = None,
    ) -> None:
        """Set up a client for the named nodes, with `controller` supplying addresses and credentials.

        `max_rpcs` limits the concurrent requests, and `timeout_s` replaces MessageTimeout.
        """
        self._max_rpcs, self._timeout_s = max_rpcs or MAX_CONCURRENT_RPCS, timeout_s
        self.names = list(names)
        self._controller = controller

    @cached_property
    def _records(self) -> list[NodeInfo]:
        """The nodes as the controller first described them, or none if it did not."""
        with contextlib.suppress(RpcError):
            if len(names := set(self.names)) <= MAX_SINGLE_LOOKUPS:
                return [fetch_node(self._controller, name) for name in names]
            return [node for node in load_nodes(self._controller) if node.name in names]
        return []

    @cached_property
    def version(self) -> int:
        """The oldest protocol version among the nodes, since slurmd accepts no newer and few older ones."""
        if not self._records:
            return VERSION
        reported = {node.version or "" for node in self._records}
        releases = (release for release in Version if any(text.startswith(versions.name(release)) for text in reported))
        return min(min(releases, default=VERSION), MAX_VERSION)

    @cached_property
    def first_host(self) -> str:
        """The first node's short hostname, to which `%N` expands in file names."""
        with contextlib.suppress(RpcError):
            return (fetch_node(self._controller, self.names[0]).node_hostname or self.names[0]).partition(".")[0]
        return self.names[0]

    def subset(self, names: Sequence[str]) -> NodeClient:
        """Return a client for some of the nodes that uses the same protocol version."""
        version, client = self.version, copy.copy(self)
        client.names, client.version = list(names), version
        return client

    def request(self, name: str, msg_type: int, record: Record, timeout_s: float = 0) -> Record | RpcError:
        """Send a request to one node, retrying while it is busy. Errors are returned, not raised."""
        controller = self._controller
        if controller.session is not None:
            return _request_through_gateway(controller.session, name, msg_type, record, timeout_s)
        connect_s = self._timeout_s or controller.timeout_s
        connect_deadline_s = time.monotonic() + connect_s
        deadline_s = time.monotonic() + (timeout_s := timeout_s or connect_s)
        if msg_type == MessageType.REQUEST_FORWARD_DATA and self._is_down(name):
            connect_s = min(connect_s, rpc.DOWN_NODE_CONNECT_S)  # Another node may have a copy of its files.
        while True:
            try:
                address = resolve_node_address(controller, name, for_bcast=msg_type == MessageType.REQUEST_FILE_BCAST)
                body = rpc.call(
                    address, msg_type, record, version=self.version, signer=controller.signer,
                    timeout_s=timeout_s, connect_s=connect_s, check=controller.check_server,
                    transport=controller.transport,
                ).body  # fmt: skip
            except (rpc.UnreachableError, ProtocolError, RpcError) as error:
                may_be_restarting = isinstance(error, rpc.PortClosedError) and time.monotonic() < connect_deadline_s
                if not (may_be_restarting and msg_type in _CRITICAL_RPCS):
                    is_explained = msg_type == MessageType.REQUEST_LAUNCH_TASKS and isinstance(
                        error, rpc.UnreachableError
                    )
                    return RpcError(Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR, str(error) if is_explained else None)
                time.sleep(0.1)
                continue
            code = Errno.SLURM_UNEXPECTED_MSG_ERROR if body is None else getattr(body, "return_code", 0)
            if code != Errno.ESLURMD_TOO_MANY_RPCS or time.monotonic() > deadline_s:
                return RpcError(code, getattr(body, "err_msg", None)) if code or body is None else body
            time.sleep(0.05)

    def _is_down(self, name: str) -> bool:
        return any(
            node.node_state & NODE_STATE_BASE == NodeState.DOWN or node.node_state & NodeStateFlag.NO_RESPOND
            for node in self._records
            if node.name == name
        )

    def request_all(self, msg_type: int, record: Record, timeout_s: float = 0) -> dict[str, Record | RpcError]:
        """Send a request to all nodes concurrently and return each node's response or error."""
        if len(self.names) == 1:  # Importing the thread pool takes longer than a request.
            return {self.names[0]: self.request(self.names[0], msg_type, record, timeout_s)}
        with create_thread_pool("sends RPCs to nodes", self._max_rpcs) as executor:
            responses = executor.map(lambda name: self.request(name, msg_type, record, timeout_s), self.names)
            return dict(zip(self.names, responses, strict=True))


def _request_through_gateway(
    session: Session, name: str, msg_type: int, record: Record, timeout_s: float
) -> Record | RpcError:
    """Have a gateway send a request to a node. Only its refusal of the user or of the request is raised.

    A connection error has a message if the fault is not the node's.
    """
    try:
        body = session.ask_node(name, msg_type, record, timeout_s).body
    except RpcError as error:
        is_node = error.number == Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR
        return RpcError(Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR, None if is_node else error.message or str(error))
    code = Errno.SLURM_UNEXPECTED_MSG_ERROR if body is None else getattr(body, "return_code", 0)
    return RpcError(code, getattr(body, "err_msg", None)) if code or body is None else body

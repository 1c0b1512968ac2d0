"""Forwarding of a request to the nodes listed in its header, and collection of their replies.

`protocol.forward` decides the routing and handles failures; this module provides the connections and the clock. Each
outgoing request has a thread that ends with the reply or the timeout.

A sender names nodes, never hosts. Requests go only to addresses that are configured or signed by a controller.
slurmctld 24.11 signs the addresses of dynamic nodes, which are in no configuration.
"""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

import structlog

from flurm.config.addresses import is_loopback
from flurm.net import rpc
from flurm.net.hosts import local_address_for
from flurm.net.server.user_pool import UserPool
from flurm.node.daemon.settings import FlurmdSettings
from flurm.util.threads import background_thread
from protocol import forward
from protocol.auth import Authenticator, CredentialError
from protocol.constants import MessageType
from protocol.credential import verify_net_credential
from protocol.errno import Errno
from protocol.errors import DecodeError, ProtocolError
from protocol.frame import Forward, Frame, RetItem, encode_frame
from protocol.hostlist import HostlistError, count, expand
from protocol.messages.replies import ReturnCode, ReturnCodeText
from protocol.wire import Address

MAX_RESPONSE_BYTES = 1 << 26
"""Far more than the replies of a whole subtree need."""

Addresses = dict[str, tuple[str, int]]

log = structlog.get_logger(__name__)


class FanOut:
    """The forwarding of one request to other nodes. Call `start` and then `collect`, or `busy_replies`.

    `addresses` lists all nodes that may be contacted, and `connections` limits the open connections. Raises DecodeError
    if the header's node list is invalid or too long.
    """

    def __init__(
        self,
        frame: Frame,
        caller: tuple[str, int],
        settings: FlurmdSettings,
        addresses: Addresses,
        connections: UserPool,
        uid: int,
    ) -> None:
        """Plan the forwarding of the request `frame` to the nodes in its header, without sending yet.

        `caller` is the address it came from. Only nodes in `addresses` are contacted, and each connection counts
        against the user `uid` in `connections`. Raises DecodeError if the node list is invalid or too long.
        """
        assert frame.forward is not None
        self._frame = frame
        self._origin = origin_address(frame, Address(*caller))
        self._addresses = addresses
        self._connections, self._uid = connections, uid
        self._changed = threading.Condition()
        self._on_failure: Callable[[], None] | None = None
        own_name = settings.node_name
        self._connect_s = settings.connect_s
        self._names = [name for name in _forward_node_names(frame.forward) if name != own_name]
        self._machine = forward.FanOut(
            frame.forward,
            [name for name in self._names if name in addresses],
            frame.version,
            relay_name=own_name,
            max_timeout_ms=forward.max_relay_timeout_ms(round(settings.message_timeout_s * 1000)),
        )

    def start(self) -> None:
        """Send the request to the first level of the forwarding tree."""
        with self._changed:
            self._start_sends(self._machine.start(time.monotonic()))

    def collect(self) -> list[RetItem]:
        """Wait for and return the replies of all nodes, with an error for each unknown or unresponsive one."""
        machine = self._machine
        with self._changed:
            while not machine.is_done and (remaining_s := machine.deadline_s - time.monotonic()) > 0:
                self._changed.wait(remaining_s)
            machine.on_timeout()
            return machine.replies + [
                forward.make_forward_failure(name) for name in self._names if name not in self._addresses
            ]

    def busy_replies(self) -> list[RetItem]:
        """Return a "too many RPCs" error for every node, for use when the request is not forwarded."""
        return [forward.make_forward_failure(name, Errno.ESLURMD_TOO_MANY_RPCS) for name in self._names]

    def optimistic_replies(self, on_failure: Callable[[], None]) -> list[RetItem]:
        """Return a success reply for every node, and call `on_failure` as soon as any is known to have failed."""
        with self._changed:
            self._on_failure = on_failure
            self._notify_if_failed()
            if not self._addresses.keys() >= set(self._names):
                on_failure()
        return [RetItem(name, MessageType.RESPONSE_SLURM_RC, 0, ReturnCode()) for name in self._names]

    def _notify_if_failed(self) -> None:
        """Call the failure callback, if set, once any node has failed the forwarded request; then clear it."""
        if self._on_failure and any(
            reply.error or getattr(reply.body, "return_code", 0) for reply in self._machine.replies
        ):
            self._on_failure()
            self._on_failure = None

    def _start_sends(self, sends: Sequence[forward.BranchRequest]) -> None:
        """Start a thread for each branch of the forwarding tree, to send the request to its first node."""
        for send in sends:
            background_thread("forwards a request to another node", partial(self._forward_to_node, send)).start()

    @contextmanager
    def _connection_slot(self) -> Iterator[None]:
        """Hold one of the user's limited forwarding connections for the duration of the block.

        Raises `rpc.UnreachableError` if none is free before the request's deadline.
        """
        if not self._connections.acquire(self._uid, timeout_s=self._remaining_s()):
            raise rpc.UnreachableError("too many forwarded requests are in progress")
        try:
            yield
        finally:
            self._connections.release(self._uid)

    def _forward_to_node(self, send: forward.BranchRequest) -> None:
        """Forward the request to the first node of a branch and record its replies or its failure.

        Any further sends that this makes necessary are started.
        """
        node = send.node
        response = None
        try:
            request = encode_frame(forward.make_forwarded_frame(self._frame, send, self._origin_for(node)))
            with self._connection_slot():
                response = rpc.send(
                    self._addresses[node],
                    request,
                    timeout_s=self._remaining_s(),
                    connect_s=self._connect_s,
                    limit=MAX_RESPONSE_BYTES,
                )
        except (rpc.UnreachableError, ProtocolError) as error:
            log.warning("cannot forward the request to a node", node=node, reason=str(error))
        with self._changed:
            if response is None:
                sends = self._machine.on_failure(node, time.monotonic())
            else:
                sends = self._machine.on_reply(node, _to_ret_item(response), response.frame.ret_list, time.monotonic())
            self._notify_if_failed()
            self._start_sends(sends)
            self._changed.notify_all()

    def _origin_for(self, node: str) -> Address:
        """Return the origin address to send to a node, replacing loopback with this host's routable address."""
        local_address = local_address_for(self._addresses[node][0]) if is_loopback(self._origin.host) else None
        return Address(local_address, self._origin.port) if local_address else self._origin

    def _remaining_s(self) -> float:
        """Return the time left to forward the request, or raise `rpc.UnreachableError` if there is none."""
        remaining_s = self._machine.deadline_s - time.monotonic()
        if remaining_s <= 0:
            raise rpc.UnreachableError("the request timed out before it could be forwarded to the node")
        return remaining_s


def origin_address(frame: Frame, caller: Address) -> Address:
    """Return the address of a request's original sender.

    slurmd forwards a loopback origin unchanged, so that means the forwarding host, `caller`.
    """
    origin = frame.orig_addr
    return origin if origin.host and not is_loopback(origin.host) else caller


def forward_addresses(frame: Frame, settings: FlurmdSettings, authority: Authenticator) -> Addresses:
    """Return the configured node addresses, plus any that a controller has signed in the request."""
    signed, key = frame.forward.net_cred if frame.forward is not None else None, authority.launch_key
    if not signed or key is None:
        return settings.node_addresses
    try:
        credential = verify_net_credential(
            signed,
            frame.version,
            key,
            time.time(),
            signer_uids=settings.trusted_uids,
            reader_uids=authority.reader_uids,
        )
        names = expand(credential.node_list)
    except (CredentialError, HostlistError) as error:
        log.warning("cannot verify the node addresses in a forwarded request; ignoring them", reason=str(error))
        return settings.node_addresses
    signed_addresses = {
        name: (address.host, address.port)
        for name, address in zip(names, credential.node_addrs, strict=False)
        if address.host
    }
    return settings.node_addresses | signed_addresses


def _forward_node_names(header: Forward) -> list[str]:
    """Return the unique node names in a forward header. Raises DecodeError."""
    try:
        node_count = count(header.nodes)
        if node_count > forward.MAX_NODES:
            raise HostlistError(f"cannot forward a request to {node_count} nodes; the limit is {forward.MAX_NODES}")
        return list(dict.fromkeys(expand(header.nodes)))
    except HostlistError as error:
        raise DecodeError("frame", "forward.nodes", None, str(error)) from error


def _to_ret_item(response: rpc.RpcResponse) -> RetItem:
    """Convert a node's response into an entry of the reply list, or into an error if it is undecodable."""
    if response.body is None and response.frame.body:
        return RetItem(None, MessageType.RESPONSE_FORWARD_FAILED, Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET)
    if isinstance(response.body, ReturnCodeText):  # Receivers do not expect text in forwarded replies.
        return RetItem(None, MessageType.RESPONSE_SLURM_RC, 0, ReturnCode(return_code=response.body.return_code))
    return RetItem(None, response.msg_type, 0, response.body)

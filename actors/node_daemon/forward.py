"""Hands a request on to the further nodes that its header names, and collects what they answer.

What to send to whom, and what a failure means, is decided in `protocol.forward`; here are the connections and the
clock. Each request under way has a thread of its own, which ends when its node has answered or its time is up.

A sender names nodes, never hosts: what it sends goes to the addresses that the configuration has for them, or a
controller has signed. slurmctld 24.11 signs those of dynamic nodes, which no configuration has.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

import structlog

from actors.net.user_pool import UserPool
from actors.node_daemon.settings import Settings
from flurm.config.addresses import is_loopback
from flurm.net import rpc
from flurm.net.hosts import own_address
from flurm.threads import helper
from protocol import forward
from protocol.auth import Authority, CredentialError
from protocol.constants import MessageType
from protocol.credential import open_net_credential
from protocol.errno import Errno
from protocol.errors import DecodeError, ProtocolError
from protocol.frame import Forward, Frame, RetItem, encode_frame
from protocol.hostlist import HostlistError, count, expand
from protocol.messages.replies import ReturnCode, ReturnCodeText
from protocol.wire import Address

LARGEST_ANSWER = 1 << 26
"""Bytes; the answers of a whole branch are far smaller."""

Addresses = dict[str, tuple[str, int]]

log = structlog.get_logger(__name__)


class FanOut:
    """One request on its way to further nodes: `start`, then `collect`, or `refuse`.

    `addresses` are those of all nodes that may be asked; `connections` bounds how many are open at once. Raises
    DecodeError where the header's list is none or too long.
    """

    def __init__(
        self,
        frame: Frame,
        caller: tuple[str, int],
        settings: Settings,
        addresses: Addresses,
        connections: UserPool,
        uid: int,
    ) -> None:
        assert frame.forward is not None
        self._frame = frame
        self._origin = origin_of(frame, Address(*caller))
        self._addresses = addresses
        self._connections, self._uid = connections, uid
        self._changed = threading.Condition()
        self._at_failure: Callable[[], None] | None = None
        itself = settings.node_name
        self._connect_s = settings.connect_s
        self._names = [name for name in _named(frame.forward) if name != itself]
        self._machine = forward.FanOut(
            frame.forward,
            [name for name in self._names if name in addresses],
            frame.version,
            itself=itself,
            longest_ms=forward.longest_relay_ms(round(settings.message_timeout_s * 1000)),
        )

    def start(self) -> None:
        """Ask the first nodes."""
        with self._changed:
            self._carry_out(self._machine.start(time.monotonic()))

    def collect(self) -> list[RetItem]:
        """The answers of all further nodes; one that did not answer, or that nobody knows, has an error."""
        machine = self._machine
        with self._changed:
            while not machine.is_done and (left_s := machine.deadline_s - time.monotonic()) > 0:
                self._changed.wait(left_s)
            machine.expired()
            return machine.answers + [forward.unreached(name) for name in self._names if name not in self._addresses]

    def refuse(self) -> list[RetItem]:
        """What to answer for all further nodes where none of them is asked, as too many requests are under way."""
        return [forward.unreached(name, Errno.ESLURMD_TOO_MANY_RPCS) for name in self._names]

    def hoped_for(self, at_failure: Callable[[], None]) -> list[RetItem]:
        """What `collect` gives if all further nodes say yes; `at_failure` is called once one is known not to."""
        with self._changed:
            self._at_failure = at_failure
            self._tell_of_failure()
            if not self._addresses.keys() >= set(self._names):
                at_failure()
        return [RetItem(name, MessageType.RESPONSE_SLURM_RC, 0, ReturnCode()) for name in self._names]

    def _tell_of_failure(self) -> None:
        if self._at_failure and any(
            each.error or getattr(each.body, "return_code", 0) for each in self._machine.answers
        ):
            self._at_failure()
            self._at_failure = None

    def _carry_out(self, sends: Sequence[forward.Send]) -> None:
        for send in sends:
            helper("forwards a request to another node", partial(self._ask, send)).start()

    @contextmanager
    def _connection_slot(self) -> Iterator[None]:
        if not self._connections.acquire(self._uid, timeout_s=self._left_s()):
            raise rpc.Unreachable("too many forwarded requests are in progress")
        try:
            yield
        finally:
            self._connections.release(self._uid)

    def _ask(self, send: forward.Send) -> None:
        """Send a request, wait for its reply, tell the machine."""
        node = send.node
        answer = None
        try:
            request = encode_frame(forward.onward(self._frame, send, self._origin_for(node)))
            with self._connection_slot():
                answer = rpc.send(
                    self._addresses[node],
                    request,
                    timeout_s=self._left_s(),
                    connect_s=self._connect_s,
                    limit=LARGEST_ANSWER,
                )
        except (rpc.Unreachable, ProtocolError) as error:
            log.warning("cannot forward the request to a node", node=node, reason=str(error))
        with self._changed:
            if answer is None:
                sends = self._machine.failed(node, time.monotonic())
            else:
                sends = self._machine.answered(node, _item(answer), answer.frame.ret_list, time.monotonic())
            self._tell_of_failure()
            self._carry_out(sends)
            self._changed.notify_all()

    def _origin_for(self, node: str) -> Address:
        """Who has come over the loopback is on this host, which that node knows by another address."""
        own = own_address(self._addresses[node][0]) if is_loopback(self._origin.host) else None
        return Address(own, self._origin.port) if own else self._origin

    def _left_s(self) -> float:
        left_s = self._machine.deadline_s - time.monotonic()
        if left_s <= 0:
            raise rpc.Unreachable("the request timed out before it could be forwarded to the node")
        return left_s


def origin_of(frame: Frame, caller: Address) -> Address:
    """Who has sent a request first. The loopback is that of whoever hands it on: slurmd names it as it is."""
    told = frame.orig_addr
    return told if told.host and not is_loopback(told.host) else caller


def addresses_of(frame: Frame, settings: Settings, authority: Authority) -> Addresses:
    """Where the nodes are that a request may be handed on to."""
    signed, key = frame.forward.net_cred if frame.forward is not None else None, authority.launch_key
    if not signed or key is None:
        return settings.node_addresses
    try:
        told = open_net_credential(
            signed,
            frame.version,
            key,
            time.time(),
            signer_uids=settings.trusted_uids,
            reader_uids=authority.reader_uids,
        )
        names = expand(told.node_list)
    except (CredentialError, HostlistError) as error:
        log.warning("cannot verify the node addresses in a forwarded request; ignoring them", reason=str(error))
        return settings.node_addresses
    found = {name: (at.host, at.port) for name, at in zip(names, told.node_addrs, strict=False) if at.host}
    return settings.node_addresses | found


def _named(header: Forward) -> list[str]:
    """The names of a header's list, each once. Raises DecodeError."""
    try:
        number = count(header.nodes)
        if number > forward.MAX_NODES:
            raise HostlistError(f"cannot forward a request to {number} nodes; the limit is {forward.MAX_NODES}")
        return list(dict.fromkeys(expand(header.nodes)))
    except HostlistError as error:
        raise DecodeError("frame", "forward.nodes", None, str(error)) from error


def _item(answer: rpc.Answer) -> RetItem:
    """A reply as it stands in ours; what could not be read can not be passed on."""
    if answer.body is None and answer.frame.body:
        return RetItem(None, MessageType.RESPONSE_FORWARD_FAILED, Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET)
    if isinstance(answer.body, ReturnCodeText):  # nobody expects a text among the answers of further nodes
        return RetItem(None, MessageType.RESPONSE_SLURM_RC, 0, ReturnCode(return_code=answer.body.return_code))
    return RetItem(None, answer.msg_type, 0, answer.body)

"""Inbound sibling connection: receives one federation sibling's messages until the connection closes.

Infos    READ, to itself
Effects  commits `ReceiveSiblingMessages` through the job manager, and replies to the sibling only after the commit
Errors   a failed commit closes the connection, and the sibling resends; a bug loses one message or this connection
"""

import errno
import socket
import time
from collections.abc import Iterator
from typing import Any

import structlog

from actors.federation.manager import NotCommittedError, active_sibling_name, commit, outbound_process_name
from flurm.bridge.federation.inbound import parse_sibling_item
from flurm.bridge.federation.outbound import UNBATCHED_TYPES
from flurm.bridge.federation.sibling_status import SiblingStatus
from flurm.controller import messages as m
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.rpc.sibling_auth import SiblingSession
from flurm.core import commands as c
from flurm.core.effects import Done, Rejected, Reply
from flurm.core.federation import origin
from flurm.core.records.enums import Refusal
from flurm.core.records.federation_messages import LockJob, SiblingSync
from flurm.otp import GenServer, NoReply, Ok, Overloaded, Stop
from flurm.util.keepalive import enable_keepalive
from protocol import messages as wire
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import DecodeError
from protocol.persist import RequestReceived
from protocol.schema import Record
from protocol.siblings import SiblingBatchItem, pack_item, unpack_item

READ = "read"
WAIT_TIMEOUT_S, SEND_TIMEOUT_S, POLL_INTERVAL_S = 0.5, 10.0, 0.01
MAX_BATCH_MESSAGES, MAX_BATCH_BYTES, MAX_JOB_BYTES = 200, 2 << 20, 8 << 20
"""Limits for one command."""

NumberedMessage = tuple[int, c.InboundMessage]
log = structlog.get_logger(__name__)


class InboundSibling(GenServer[ControllerEnvironment]):
    """The actor for an inbound connection from a federation sibling. Its state is the `SiblingSession`."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Take over the federation sibling's connection in `args["visitor"]` and start reading.

        It replaces any older connection from that sibling, and the outbound actor is woken.
        """
        state: SiblingSession = args["visitor"]
        state = state._replace(connection=state.connection.dup())
        enable_keepalive(state.connection)
        state.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        contact = self._contact(state)
        contact.inbound, contact.sync_received, contact.inbound_count = state.server, False, contact.inbound_count + 1
        self.cast(outbound_process_name(state.sibling), m.StateChanged())
        self.info(self.pid, READ)
        return Ok(state)

    def handle_info(self, message: Any, state: SiblingSession) -> NoReply | Stop:
        """Serve the federation sibling's available requests, then read again or close the connection."""
        if message != READ:
            return NoReply(state)
        try:
            keep_open = self._read(state)
        except (OSError, DecodeError, NotCommittedError) as error:
            log.info(
                "closing the connection from a federation sibling after an error", sibling=state.name, reason=str(error)
            )
            keep_open = False
        if not keep_open or not self.system.is_alive(self.pid):
            self.terminate("normal", state)  # Nothing else cleans up after a killed process.
            return Stop("normal", state)
        self.info(self.pid, READ)
        return NoReply(state)

    def _read(self, state: SiblingSession) -> bool:
        """Receive and answer the available requests, and return whether to keep the connection open."""
        state.connection.settimeout(WAIT_TIMEOUT_S)
        try:
            data = state.connection.recv(1 << 18)
        except TimeoutError:
            return self._is_current(state)
        state.server.receive_data(data)
        state.connection.settimeout(SEND_TIMEOUT_S)
        while self._is_current(state) and isinstance(request := state.server.next_event(), RequestReceived):
            state.connection.sendall(state.server.respond(*self._handle_request(request, state)))
        return bool(data) and self._is_current(state)

    def _is_current(self, state: SiblingSession) -> bool:
        """Return whether this is a current sibling's newest connection and this controller still leads."""
        is_newest = self._contact(state).inbound is state.server
        return is_newest and active_sibling_name(self.system.env, state.sibling) == state.name

    def _handle_request(self, request: RequestReceived, state: SiblingSession) -> tuple[int, Record]:
        """Commit the messages of one request, and return the response type and body."""
        if isinstance(request.record, wire.BufList) and request.number == MessageType.REQUEST_CTLD_MULT_MSG:
            code = wire.ReturnCode(self._handle_multi_message(request.record, state))
            packed = pack_item(SiblingBatchItem(MessageType.RESPONSE_SLURM_RC, code), state.server.version or 0)
            return MessageType.RESPONSE_CTLD_MULT_MSG, wire.BufList([packed] * len(request.record.list))
        if (
            request.number not in UNBATCHED_TYPES
            or (message := self._translate(SiblingBatchItem(request.number, request.record), state)) is None
        ):
            return MessageType.RESPONSE_SLURM_RC, wire.ReturnCode(errno.EINVAL)
        if isinstance(message[1], LockJob):
            self._await_delivery_commit(message[1].job_id, state)
        is_ok = self._commit_messages([message], state) == Done()
        return MessageType.RESPONSE_SLURM_RC, wire.ReturnCode(0 if is_ok else int(Errno.ESLURM_FED_JOB_LOCK))

    def _handle_multi_message(self, messages: wire.BufList, state: SiblingSession) -> int:
        """Commit a multi-message request and return the code for all of its items. slurmctld resends on EAGAIN."""
        # slurmctld applies a response to all messages that it tried in the same second. A successful request would thus
        # acknowledge, and lose, the messages of one that just failed. Accept none in a second in which another may have
        # failed.
        if time.monotonic() < state.connected_s + 1 and _is_from_slurmctld(messages, state):
            time.sleep(1)  # This request fails too.
            return errno.EAGAIN
        for batch in self._batches(messages, state):
            self._commit_messages(batch, state)
        return 0

    def _batches(self, messages: wire.BufList, state: SiblingSession) -> Iterator[list[NumberedMessage]]:
        """Decode the messages and yield them in batches that fit in one command."""
        batch, size = list[NumberedMessage](), 0
        for packed in messages.list:
            if batch and (len(batch) >= MAX_BATCH_MESSAGES or size + len(packed.data) > MAX_BATCH_BYTES):
                yield batch
                batch, size = [], 0
            if (message := self._try_decode(packed, state)) is not None:
                batch.append(message)
                size += len(packed.data)
        if batch:
            yield batch

    def _try_decode(self, packed: wire.BufferItem, state: SiblingSession) -> NumberedMessage | None:
        """Decode one message, or return None to skip it.

        Raises NotCommittedError if the job submit plugins are overloaded.
        """
        busy = None
        with self.system.env.failures.guard("processing messages from federation siblings"):
            try:
                return self._decode_item(packed, state)
            except Overloaded as error:
                busy = error
        if busy is not None:
            raise NotCommittedError(str(busy)) from busy
        return None

    def _decode_item(self, packed: wire.BufferItem, state: SiblingSession) -> NumberedMessage | None:
        """Decode one packed message, or return None if it is invalid. An oversized job becomes a rejection."""
        try:
            message = self._translate(unpack_item(packed, state.server.version or 0), state)
        except DecodeError as error:
            log.warning(
                "cannot decode a message from a federation sibling; ignoring it", sibling=state.name, reason=str(error)
            )
            return None
        if message is None or not isinstance(offer := message[1], c.ReceivedOffer):
            return message
        job = offer.job if len(packed.data) <= MAX_JOB_BYTES else Rejected(Refusal.PATHNAME_TOO_LONG)
        if isinstance(job, Rejected):
            log.info("rejected a job from a federation sibling", job=offer.job_id, reason=job.text or job.code.value)
        return message[0], offer.with_(job=job)

    def _translate(self, item: SiblingBatchItem, state: SiblingSession) -> NumberedMessage | None:
        """Convert a wire message to (serial number, sibling message), or return None to ignore it."""
        service = self.system.env.service
        context = service.make_context(state.identity, state.server.version or 0, state.peer)
        return parse_sibling_item(item, context, service.submit_plugins.run) if context.cluster.federation else None

    def _await_delivery_commit(self, job_id: int, state: SiblingSession) -> None:
        """Wait briefly until a job's messages to this sibling are recorded as delivered.

        The sibling's lock request often arrives before the delivery that prompted it is committed.
        """
        deadline_s = time.monotonic() + WAIT_TIMEOUT_S
        while time.monotonic() < deadline_s:
            cluster = self.system.env.published.cluster
            job = cluster.jobs.get(job_id)
            if job is None or job.federation is None or not origin.has_stale_copy(cluster, job, state.sibling):
                return
            time.sleep(POLL_INTERVAL_S)

    def _commit_messages(self, messages: list[NumberedMessage], state: SiblingSession) -> Reply:
        """Commit sibling messages, retrying them one by one after an internal error. Raises NotCommittedError."""
        reply = commit(self, c.build_receive_command(state.sibling, messages, int(self.now_s())))
        if reply == Rejected(Refusal.INTERNAL) and len(messages) > 1:
            for message in messages:
                self._commit_messages([message], state)
        self._contact(state).sync_received |= any(isinstance(message, SiblingSync) for _, message in messages)
        return reply

    def _contact(self, state: SiblingSession) -> SiblingStatus:
        """Return the shared status of the connections with this federation sibling, creating it if needed."""
        return self.system.env.published.contacts.setdefault(state.sibling, SiblingStatus())

    def terminate(self, reason: Any, state: SiblingSession) -> None:
        """Close the sibling's connection, and mark it as disconnected unless a newer one has replaced it."""
        if (contact := self._contact(state)).inbound is state.server:
            contact.inbound, contact.sync_received = None, False
        state.connection.close()

    def format_status(self, state: SiblingSession) -> Any:
        """Return the federation sibling's cluster name and host address."""
        return {"sibling": state.name, "peer": state.peer[0]}


def _is_from_slurmctld(messages: wire.BufList, state: SiblingSession) -> bool:
    """Return whether the messages come from a slurmctld, which unlike FLURM sets no serial numbers."""
    try:
        return any(not unpack_item(first, state.server.version or 0).serial for first in messages.list[:1])
    except DecodeError:
        return False

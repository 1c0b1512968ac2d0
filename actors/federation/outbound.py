"""Outbound sibling connection: delivers this cluster's queued messages to one federation sibling, in order.

Casts    `StateChanged`, from the federation manager and from that sibling's inbound connection
Effects  commits `SiblingAcked` through the job manager for the messages that the sibling acknowledged
Errors   an unreachable sibling is retried indefinitely; a message that cannot be encoded is skipped
"""

from itertools import groupby
from typing import Any

import msgspec
import structlog

from actors.federation.manager import NotCommittedError, active_sibling_name, commit, confirm_leadership
from flurm.bridge.context import Context
from flurm.bridge.federation.outbound import UNBATCHED_TYPES, build_sibling_item, build_sync_item
from flurm.bridge.federation.sibling_status import SiblingStatus
from flurm.controller import messages as m
from flurm.controller.environment import ControllerEnvironment
from flurm.core.commands import SiblingAcked
from flurm.core.federation import outbox
from flurm.core.records.federation_messages import LockJob, OutboxEntry
from flurm.core.records.name_case import ascii_lower
from flurm.net.persistent import PersistentConnection, PersistentRpcError
from flurm.net.rpc import UnreachableError
from flurm.otp import GenServer, NoReply, Ok, Stop
from flurm.util.backoff import next_delay_s
from protocol import messages as wire
from protocol.auth import Identity
from protocol.constants import MessageType
from protocol.dbd_constants import PersistType
from protocol.siblings import SiblingBatchItem, pack_item
from protocol.versions import NEWEST, OLDEST

POLL_INTERVAL_S = 1.0
MIN_BACKOFF_S, MAX_BACKOFF_S = 0.25, 5.0
INBOUND_TIMEOUT_S, MAX_INBOUND_TIMEOUT_S = 3.0, 60.0
MAX_LOCK_REFUSALS = 30
MAX_BATCH_MESSAGES, MAX_BATCH_BYTES = 200, 4 << 20
"""Limits of one batch.

After an unanswered batch the next is smaller, since the sibling's job_submit script may be slow.
"""
BATCH_SHRINK_FACTOR = 8

Address = tuple[str, int]
log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """The outbound connection to a federation sibling, with its unsent job list and retry state."""

    sibling: int
    name: str
    connection: PersistentConnection | None = None
    registered_address: Address | None = None
    """The sibling's address in the registry when the connection was opened."""
    inbound_count: int = 0
    """How many inbound connections the sibling had opened at the last job sync."""
    sync: SiblingBatchItem | None = None
    """The pending list of shared jobs, which is sent after all older messages."""
    backoff_s: float = 0.0
    next_attempt_s: float = 0.0
    inbound_seen_s: float = 0.0
    inbound_timeout_s: float = INBOUND_TIMEOUT_S
    lock_refusals: int = 0
    """The number of batches on this connection in which a slurmctld refused a lock."""
    batch_size: int = MAX_BATCH_MESSAGES


class OutboundSibling(GenServer[ControllerEnvironment]):
    """The actor for the outbound connection to one federation sibling.

    It stops when the sibling leaves the federation or this controller loses leadership.
    """

    vsn = 1
    coalesced = (m.StateChanged,)

    def init(self, args: dict[str, Any]) -> Ok:
        """Trigger the first connection to the federation sibling whose ID and name are in `args`."""
        self.cast(self.pid, m.StateChanged())
        return Ok(State(args["sibling"], args["name"]))

    def handle_cast(self, message: Any, state: State) -> NoReply | Stop:
        """On any message, try to deliver the next batch of queued messages to the federation sibling."""
        return self._step(state)

    def handle_info(self, message: Any, state: State) -> NoReply | Stop:
        """On the poll or retry timeout, try to deliver the next queued messages to the federation sibling."""
        return self._step(state)

    def _step(self, state: State) -> NoReply | Stop:
        """Connect to the federation sibling if necessary and deliver one batch of queued messages.

        Back off after a failure. Stop if the cluster is no longer a sibling or this controller no longer leads.
        """
        if active_sibling_name(self.system.env, state.sibling) != state.name or not self.system.is_alive(self.pid):
            self._disconnect(state)
            return Stop("normal", state)
        if state.connection is None and self.monotonic_s() < state.next_attempt_s and not self._has_reconnected(state):
            return NoReply(state, timeout_s=min(POLL_INTERVAL_S, state.next_attempt_s - self.monotonic_s()))
        try:
            has_more = self._deliver(self._ensure_connection(state), state)
        except (UnreachableError, PersistentRpcError, NotCommittedError) as error:
            if not state.backoff_s:
                log.warning(
                    "cannot deliver messages to a federation sibling; will retry", sibling=state.name, reason=str(error)
                )
            self._disconnect(state)
            state.inbound_count = self._contact(state).inbound_count
            state.backoff_s = next_delay_s(state.backoff_s, MIN_BACKOFF_S, MAX_BACKOFF_S)
            state.next_attempt_s = self.monotonic_s() + state.backoff_s
            return NoReply(state, timeout_s=min(POLL_INTERVAL_S, state.backoff_s))
        state.backoff_s = 0.0
        if has_more:
            self.cast(self.pid, m.StateChanged())
        return NoReply(state, timeout_s=POLL_INTERVAL_S)

    def _has_reconnected(self, state: State) -> bool:
        """Return whether either side has reconnected since the list of shared jobs was last prepared."""
        return self._contact(state).inbound_count != state.inbound_count

    def _ensure_connection(self, state: State) -> PersistentConnection:
        """Return the connection to the sibling, opening a new one if the current one is missing or unusable."""
        contact, now_s = self._contact(state), self.monotonic_s()
        record = self.system.env.published.cluster.registry.sites.get(state.name)
        registered = (record.host, record.port) if record is not None and record.host and record.port else None
        if contact.inbound is not None:
            state.inbound_seen_s, state.inbound_timeout_s = now_s, INBOUND_TIMEOUT_S
        lacks_inbound = now_s - state.inbound_seen_s > state.inbound_timeout_s
        if state.connection is not None:
            has_moved = registered not in (None, state.registered_address)
            # A slurmctld connects to us only when we connect to it. It also fails to revoke some job copies, so if it
            # keeps refusing locks, a new connection makes it send its job list.
            if not (
                lacks_inbound
                or has_moved
                or state.lock_refusals >= MAX_LOCK_REFUSALS
                or state.connection.is_closed_by_peer
            ):
                return state.connection
            if lacks_inbound:
                self._on_inbound_timeout(state)
            self._disconnect(state)
        version = contact.version if contact.inbound is not None or record is None else record.version
        state.connection = self._connect([address for address in (registered, contact.address) if address], version)
        state.registered_address, state.inbound_seen_s, state.inbound_count, contact.is_open = (
            registered,
            self.monotonic_s(),
            -1,
            True,
        )
        state.lock_refusals = 0
        log.info("connected to a federation sibling", sibling=state.name, release=state.connection.version.name)
        return state.connection

    def _on_inbound_timeout(self, state: State) -> None:
        """Double the time to wait for a federation sibling that has not connected back to this controller.

        On a repeat, also flag the problem to accounting, because a slurmctld may still be calling an old leader.
        """
        if state.inbound_timeout_s > INBOUND_TIMEOUT_S and self.system.env.accounts is not None:
            self.system.env.accounts.must_announce = True
        state.inbound_timeout_s = min(2 * state.inbound_timeout_s, MAX_INBOUND_TIMEOUT_S)

    def _connect(self, addresses: list[Address], version: int) -> PersistentConnection:
        """Confirm leadership, then open a federation connection to the first address that accepts it.

        `version` is the sibling's Slurm protocol version, which is clamped to the supported range. Raises the last
        UnreachableError or PersistentRpcError, or NotCommittedError if leadership is not confirmed.
        """
        env, config = self.system.env, self.system.env.config
        init = wire.PersistInit(0, ascii_lower(config.cluster_name), PersistType.FED, config.slurmctld_port)
        failure: Exception = UnreachableError(
            "the sibling cluster's controller has not registered with the accounting daemon"
        )
        confirm_leadership(self)
        for address in dict.fromkeys(addresses):
            try:
                return PersistentConnection(
                    address, init, env.authority.signer, version=min(max(version, OLDEST), NEWEST),
                    timeout_s=config.message_timeout, source=config.slurmctld_host,
                )  # fmt: skip
            except (UnreachableError, PersistentRpcError) as error:
                failure = error
        raise failure

    def _deliver(self, connection: PersistentConnection, state: State) -> bool:
        """Send the federation sibling one batch of queued messages, or the list of shared jobs.

        Return whether there was anything to send.
        """
        contact = self._contact(state)
        # After a reconnect, a slurmctld starts no job until it has received the list of shared jobs.
        if self._has_reconnected(state):
            state.inbound_count, contact.sync_sent = contact.inbound_count, False
            commit(self, SiblingAcked(state.sibling, now_s=int(self.now_s())))  # Gives the sync a new serial number.
            state.sync = build_sync_item(state.sibling, context) if (context := self._context(connection)) else None
        if (context := self._context(connection)) is None:
            return False
        messages = outbox.peek_messages(context.cluster, state.sibling, state.batch_size)
        if messages := [message for message in messages if state.sync is None or message.number <= state.sync.serial]:
            confirm_leadership(self)
            commit(self, self._send_adaptive_batch(messages, connection, context, state))
        elif state.sync is not None:
            _send_multi_message(connection, [pack_item(state.sync, connection.version)])
            state.sync, contact.sync_sent = None, True
        else:
            return False
        return True

    def _send_adaptive_batch(
        self, messages: list[OutboxEntry], connection: PersistentConnection, context: Context, state: State
    ) -> SiblingAcked:
        """Send a batch, and adjust the next batch's size to how quickly the sibling responded."""
        start_s = self.monotonic_s()
        try:
            delivered = self._send_batch(messages, connection, context, state)
        except UnreachableError:
            state.batch_size = max(1, len(messages) // BATCH_SHRINK_FACTOR)
            raise
        if self.monotonic_s() - start_s < self.system.env.config.message_timeout / 4:
            state.batch_size = min(max(state.batch_size, 2 * len(messages)), MAX_BATCH_MESSAGES)
        return delivered

    def _send_batch(
        self, messages: list[OutboxEntry], connection: PersistentConnection, context: Context, state: State
    ) -> SiblingAcked:
        """Send as many of the leading messages as fit in a batch, and return the command that records the delivery."""
        encoded, size, lock_results = list[tuple[OutboxEntry, SiblingBatchItem, wire.BufferItem]](), 0, []
        for message in messages:
            last_number = message.number
            with self.system.env.failures.guard("encoding messages for federation siblings"):
                if (item := build_sibling_item(message, state.sibling, context)) is not None:
                    encoded.append((message, item, pack_item(item, connection.version)))
                    size += encoded[-1][2].buf_size
            if size > MAX_BATCH_BYTES:
                break
        for is_unbatched, group in groupby(encoded, lambda entry: entry[1].msg_type in UNBATCHED_TYPES):
            if not is_unbatched:
                _send_multi_message(connection, [packed for _, _, packed in group])
            for message, item, _ in group if is_unbatched else ():
                assert isinstance(item.body, wire.SiblingMessage)
                is_ok = connection.ask(item.msg_type, item.body) == wire.ReturnCode()
                lock_results += (
                    [(message.number, message.message.job_id, is_ok)] if isinstance(message.message, LockJob) else []
                )
        if not outbox.get_channel(context.cluster, state.sibling).last_received:
            state.lock_refusals += not all(is_granted for _, _, is_granted in lock_results)
        return SiblingAcked(state.sibling, last_number, tuple(lock_results), now_s=int(self.now_s()))

    def _context(self, connection: PersistentConnection) -> Context | None:
        """Return a request context as root for encoding messages, or None if the cluster is not federated."""
        context = self.system.env.service.make_context(Identity(0, 0), connection.version, ("", 0))
        return context if context.cluster.federation is not None else None

    def _contact(self, state: State) -> SiblingStatus:
        """Return the shared status of the connections with this federation sibling, creating it if needed."""
        return self.system.env.published.contacts.setdefault(state.sibling, SiblingStatus())

    def _disconnect(self, state: State) -> None:
        """Close any connection to the federation sibling, and discard the unsent list of shared jobs."""
        connection, state.connection, state.sync = state.connection, None, None
        contact = self._contact(state)
        contact.is_open = contact.sync_sent = False
        if connection is not None:
            connection.close()

    def terminate(self, reason: Any, state: State) -> None:
        """Close the connection to the federation sibling."""
        self._disconnect(state)

    def format_status(self, state: State) -> Any:
        """Return the sibling's name, whether it is connected, and the number of messages queued for it."""
        queue = outbox.get_channel(self.system.env.published.cluster, state.sibling)
        return {"sibling": state.name, "is_open": state.connection is not None, "letters": queue.end - queue.first}


def _send_multi_message(connection: PersistentConnection, items: list[wire.BufferItem]) -> None:
    """Send packed messages to a federation sibling in one REQUEST_CTLD_MULT_MSG.

    Raises UnreachableError if the reply is not a list of responses.
    """
    response = connection.ask(MessageType.REQUEST_CTLD_MULT_MSG, wire.BufList(items))
    if not isinstance(response, wire.BufList):
        raise UnreachableError(f"unexpected reply from the federation sibling: {response!r:.80}")

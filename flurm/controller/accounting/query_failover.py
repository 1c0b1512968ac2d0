"""Runs history queries on another controller when the local store fails or stalls.

The controller that the client is connected to authenticates it, and passes its identity over the mutually
authenticated peer connection. A result can take minutes and exceed a peer frame, so the caller starts the query
(START) and then polls for chunks of the result (FETCH). A forwarded query is never forwarded again.
"""

import dataclasses
import secrets
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from typing import Any

import msgspec
import structlog

from flurm.accounting import event_types
from flurm.accounting.backend import AccountingBackend
from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.accounting.session import is_session_limit_reached
from flurm.controller.peers import PeerError
from flurm.controller.peers.frames import FrameError
from flurm.net.persistent import PersistentRpcError
from flurm.slurm import name_service
from flurm.util.threads import run_in_thread
from protocol.errno import Errno
from protocol.hostlist import HostlistError

CALLS = START, FETCH = "history query", "history result"
CALL_TIMEOUT_S = 10.0
FETCH_WAIT_S = 1.0
CATCH_UP_TIMEOUT_S = 3.0
RESULT_EXPIRY_S = 30.0
POLL_S = 0.05
CHUNK_BYTES = 1 << 20
_CLIENT_FIELDS = ("uid", "is_super_user", "name", "version", "now_s")

log = structlog.get_logger(__name__)


class _Request(msgspec.Struct):
    """An accounting history query forwarded to another controller, with the client's identity."""

    query: str
    argument: bytes
    min_index: int
    """The result must reflect the log at least up to this index."""
    uid: int
    is_super_user: bool
    name: str
    version: int
    now_s: int


class _Response(msgspec.Struct, omit_defaults=True):
    """A forwarded accounting query's result and encoded events, or its `(error code, message)`."""

    result: msgspec.Raw = msgspec.Raw()
    records: bytes = b""
    refusal: tuple[int, str | None] | None = None


class _RunningQuery(msgspec.Struct):
    """An accounting query that runs for another controller, and when its result was last polled."""

    uid: int
    response: Future[bytes]
    polled_s: float


class QueryFailover:
    """Both ends of forwarding accounting queries to another controller when the local store fails.

    Thread-safe. `peer_names` returns the other controllers' names.
    """

    def __init__(self, backend: AccountingBackend, env: Any, peer_names: Callable[[], Sequence[str]]) -> None:
        """Set up the forwarding of `backend`'s accounting queries to and from other controllers.

        `env` is the controller's environment, and `peer_names` returns the other controllers' names.
        """
        self._backend, self._store, self._env, self._peer_names = backend, backend.store, env, peer_names
        self._running: dict[bytes, _RunningQuery] = {}
        self._lock = threading.Lock()
        self._last_member = ""

    def query(self, name: str, argument: Any, txn: RegistryTransaction) -> Any:
        """Run the accounting query `name` on the local store, or else on any other controller's.

        `txn` carries the client's identity and collects the query's events. Raises `AccountingUnavailableError` or
        `PersistentRpcError`.
        """
        # An abandoned local attempt may finish later, and must not change the client's transaction then.
        scratch = dataclasses.replace(txn, events=[])
        local, error = None, None
        if self._store.is_responsive:
            local = run_in_thread(
                "queries the accounting history", lambda: self._backend.query_locally(name, argument, scratch)
            )
            while not local.done() and self._store.is_responsive:
                wait([local], POLL_S)
        needs_peer = (
            local is None or not local.done() or isinstance(error := local.exception(), AccountingUnavailableError)
        )
        if needs_peer and (response := self._forward(name, argument, txn)):
            if error is not None:  # it succeeded elsewhere, so the store is at fault and not the query
                log.warning("accounting query failed; another controller answered it", reason=str(error))
                self._env.failures.report("accounting", str(error))
            return _unpack(name, response, txn)
        try:
            result = local.result() if local else self._backend.query_locally(name, argument, scratch)
        finally:  # A cycle through the exception would keep the query's data if the heap was frozen meanwhile.
            local, error = None, None
        txn.events += scratch.events
        return result

    def _forward(self, name: str, argument: Any, txn: RegistryTransaction) -> _Response | None:
        """Try an accounting query on each other controller, starting with the last that answered.

        Return None if all fail.
        """
        from flurm.accounting.queries import QUERIES

        encoded = QUERIES[name].encode_argument(argument, txn.version)
        client = {field: getattr(txn, field) for field in _CLIENT_FIELDS}
        request = msgspec.msgpack.encode(_Request(name, encoded, self._env.published.cluster_index, **client))
        for member in sorted(self._peer_names(), key=lambda peer: peer != self._last_member):
            try:
                response = self._query_peer(member, request)
            except (PeerError, FrameError) as error:
                log.debug("forwarded accounting query failed", controller=member, reason=str(error))
                continue
            self._last_member = member
            self._backend.forwarded_queries += 1
            return response
        return None

    def _query_peer(self, member: str, request: bytes) -> _Response:
        """Start an encoded accounting query on the controller `member`, and fetch its result in chunks."""
        peers, received, is_complete = self._env.peers, bytearray(), False
        query_id = peers.call(member, START, request, CALL_TIMEOUT_S)
        while not is_complete:
            reply = peers.call(member, FETCH, msgspec.msgpack.encode((query_id, len(received))), CALL_TIMEOUT_S)
            chunk, is_complete = msgspec.msgpack.decode(reply, type=tuple[bytes, bool])
            received += chunk
        return msgspec.msgpack.decode(received, type=_Response)

    def serve_start(self, payload: bytes) -> bytes:
        """Start an accounting query for another controller, and return the ID for fetching its result.

        The limits on concurrent queries are those of client sessions.
        """
        request, query_id = msgspec.msgpack.decode(payload, type=_Request), secrets.token_bytes(16)
        if fault := self._store.fault:
            raise AccountingUnavailableError(fault)
        if not self._env.listener.is_open:
            raise AccountingUnavailableError("this controller is not serving clients")
        with self._lock:
            uids = [running.uid for running in self._running.values()]
            if is_session_limit_reached(uids, request.uid):
                raise AccountingUnavailableError("too many forwarded accounting queries are running")
            response = run_in_thread(
                "queries the accounting history for another controller", lambda: self._run(request)
            )
            self._running[query_id] = _RunningQuery(request.uid, response, time.monotonic())
        return query_id

    def _run(self, request: _Request) -> bytes:
        """Run a forwarded accounting query once the Raft log has caught up. Return the encoded response."""
        from flurm.accounting.queries import QUERIES

        if request.query not in QUERIES:
            raise AccountingUnavailableError(f"this release does not know the accounting query {request.query!r}")
        deadline_s = time.monotonic() + CATCH_UP_TIMEOUT_S
        while self._env.published.cluster_index < request.min_index:
            if time.monotonic() > deadline_s:
                raise AccountingUnavailableError("this controller has not applied the required Raft log entries yet")
            time.sleep(POLL_S)
        backend, client = self._backend, {field: getattr(request, field) for field in _CLIENT_FIELDS}
        txn = RegistryTransaction(
            backend.registry(),
            private_data=backend.config.private_data,
            uid_of=name_service.uid_ignoring_case,
            is_lab=backend.config.slurm_conf is None,
            **client,
        )
        argument = QUERIES[request.query].decode_argument(request.argument, request.version)
        try:
            response = _Response(
                backend.query_locally(request.query, argument, txn), event_types.encode_events(txn.events)
            )
        except PersistentRpcError as refusal:
            response = _Response(refusal=(refusal.code, refusal.text))
        except HostlistError as error:
            response = _Response(refusal=(Errno.ESLURM_INVALID_NODE_NAME, str(error)))
        return msgspec.msgpack.encode(response)

    def serve_fetch(self, payload: bytes) -> bytes:
        """Answer another controller's poll for the result of an accounting query that it forwarded.

        `payload` encodes the query ID and an offset. The reply encodes the chunk at that offset, which is empty while
        the query runs, and whether it is the last.
        """
        query_id, offset = msgspec.msgpack.decode(payload, type=tuple[bytes, int])
        if (running := self._running.get(query_id)) is None:
            raise AccountingUnavailableError("the result of the accounting query has expired")
        running.polled_s = time.monotonic()
        if not wait([running.response], FETCH_WAIT_S).done:
            if fault := self._store.fault:
                raise AccountingUnavailableError(fault)
            return msgspec.msgpack.encode((b"", False))
        end = offset + CHUNK_BYTES
        if is_last := running.response.exception() is not None or end >= len(running.response.result()):
            with self._lock:
                self._running.pop(query_id, None)
        return msgspec.msgpack.encode((running.response.result()[offset:end], is_last))

    def expire_results(self) -> None:
        """Drop the results of forwarded accounting queries that their callers no longer fetch."""
        with self._lock:
            for query_id, running in list(self._running.items()):
                if running.response.done() and time.monotonic() - running.polled_s > RESULT_EXPIRY_S:
                    del self._running[query_id]


def _unpack(name: str, response: _Response, txn: RegistryTransaction) -> Any:
    """Decode a forwarded accounting query's result and add its events to `txn`, or raise its error."""
    from flurm.accounting.queries import QUERIES

    if response.refusal is not None:
        raise PersistentRpcError(*response.refusal)
    txn.events += event_types.decode_events(response.records)
    return msgspec.msgpack.decode(response.result, type=QUERIES[name].result_type)

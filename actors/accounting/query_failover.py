"""Runs history queries on another controller when the local store fails or stalls.

The controller that the client is connected to authenticates it, and passes its identity over the mutually
authenticated peer connection. A result can take minutes and exceed a peer frame, so the caller starts the query
(START) and then polls for chunks of the result (FETCH). A forwarded query is never forwarded again.
"""

from __future__ import annotations

import dataclasses
import secrets
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from typing import Any

import msgspec
import structlog

from actors.accounting import session
from actors.net.peers import PeerError
from actors.net.peers.frames import FrameError
from flurm.accounting import reports
from flurm.accounting.errors import Away
from flurm.accounting.keeper import Keeper
from flurm.accounting.registry.draft import Draft
from flurm.bridge import users
from flurm.net.persistent import TurnedDown
from flurm.threads import begun
from protocol.errno import Errno
from protocol.hostlist import HostlistError

__all__ = ["CALLS", "QueryFailover"]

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
    result: msgspec.Raw = msgspec.Raw()
    records: bytes = b""
    refusal: tuple[int, str | None] | None = None


class _Running(msgspec.Struct):
    uid: int
    response: Future[bytes]
    polled_s: float


class QueryFailover:
    """Both ends of forwarded history queries. Thread-safe. `others` returns the other members' names."""

    def __init__(self, keeper: Keeper, env: Any, others: Callable[[], Sequence[str]]) -> None:
        self._keeper, self._books, self._env, self._others = keeper, keeper.books, env, others
        self._running: dict[bytes, _Running] = {}
        self._lock = threading.Lock()
        self._last_member = ""

    def query(self, name: str, argument: Any, draft: Draft) -> Any:
        """Return the result of a query from the local store, or else from any member's. Raises Away or TurnedDown."""
        # An abandoned local attempt may finish later, and must not change the client's draft then.
        scratch = dataclasses.replace(draft, reports=[])
        local, error = None, None
        if self._books.is_responsive:
            local = begun("queries the accounting history", lambda: self._keeper.query_locally(name, argument, scratch))
            while not local.done() and self._books.is_responsive:
                wait([local], POLL_S)
        needs_peer = local is None or not local.done() or isinstance(error := local.exception(), Away)
        if needs_peer and (response := self._forward(name, argument, draft)):
            if error is not None:  # it succeeded elsewhere, so the store is at fault and not the query
                log.warning("accounting query failed; another controller answered it", reason=str(error))
                self._env.failures.tell("accounting", str(error))
            return _unpack(name, response, draft)
        result = local.result() if local else self._keeper.query_locally(name, argument, scratch)
        draft.reports += scratch.reports
        return result

    def _forward(self, name: str, argument: Any, draft: Draft) -> _Response | None:
        from flurm.accounting.queries import QUERIES

        encoded = QUERIES[name].encode_argument(argument, draft.version)
        client = {field: getattr(draft, field) for field in _CLIENT_FIELDS}
        request = msgspec.msgpack.encode(_Request(name, encoded, self._env.published.cluster_index, **client))
        for member in sorted(self._others(), key=lambda each: each != self._last_member):
            try:
                response = self._ask(member, request)
            except (PeerError, FrameError) as error:
                log.debug("forwarded accounting query failed", controller=member, reason=str(error))
                continue
            self._last_member = member
            self._keeper.forwarded_queries += 1
            return response
        return None

    def _ask(self, member: str, request: bytes) -> _Response:
        peers, received, is_complete = self._env.peers, bytearray(), False
        query_id = peers.call(member, START, request, CALL_TIMEOUT_S)
        while not is_complete:
            reply = peers.call(member, FETCH, msgspec.msgpack.encode((query_id, len(received))), CALL_TIMEOUT_S)
            chunk, is_complete = msgspec.msgpack.decode(reply, type=tuple[bytes, bool])
            received += chunk
        return msgspec.msgpack.decode(received, type=_Response)

    def serve_start(self, payload: bytes) -> bytes:
        """Start another controller's query and return its id. The limits are those of client sessions."""
        request, query_id = msgspec.msgpack.decode(payload, type=_Request), secrets.token_bytes(16)
        if fault := self._books.fault:
            raise Away(fault)
        if not self._env.listener.is_open:
            raise Away("this controller is not serving clients")
        with self._lock:
            uids = [each.uid for each in self._running.values()]
            if len(uids) >= session.MOST or uids.count(request.uid) >= session.MOST_OF_ONE:
                raise Away("too many forwarded accounting queries are running")
            response = begun("queries the accounting history for another controller", lambda: self._run(request))
            self._running[query_id] = _Running(request.uid, response, time.monotonic())
        return query_id

    def _run(self, request: _Request) -> bytes:
        from flurm.accounting.queries import QUERIES

        if request.query not in QUERIES:
            raise Away(f"this release does not know the accounting query {request.query!r}")
        deadline_s = time.monotonic() + CATCH_UP_TIMEOUT_S
        while self._env.published.cluster_index < request.min_index:
            if time.monotonic() > deadline_s:
                raise Away("this controller has not applied the required Raft log entries yet")
            time.sleep(POLL_S)
        keeper, client = self._keeper, {field: getattr(request, field) for field in _CLIENT_FIELDS}
        draft = Draft(keeper.registry(), private=keeper.config.private_data, uid_of=users.uid_in_any_case, **client)
        argument = QUERIES[request.query].decode_argument(request.argument, request.version)
        try:
            response = _Response(keeper.query_locally(request.query, argument, draft), reports.encode(draft.reports))
        except TurnedDown as refusal:
            response = _Response(refusal=(refusal.number, refusal.text))
        except HostlistError as error:
            response = _Response(refusal=(Errno.ESLURM_INVALID_NODE_NAME, str(error)))
        return msgspec.msgpack.encode(response)

    def serve_fetch(self, payload: bytes) -> bytes:
        """Return the chunk of a result at an offset and whether it is the last. It is empty while the query runs."""
        query_id, offset = msgspec.msgpack.decode(payload, type=tuple[bytes, int])
        if (running := self._running.get(query_id)) is None:
            raise Away("the result of the accounting query has expired")
        running.polled_s = time.monotonic()
        if not wait([running.response], FETCH_WAIT_S).done:
            if fault := self._books.fault:
                raise Away(fault)
            return msgspec.msgpack.encode((b"", False))
        end = offset + CHUNK_BYTES
        if is_last := running.response.exception() is not None or end >= len(running.response.result()):
            with self._lock:
                self._running.pop(query_id, None)
        return msgspec.msgpack.encode((running.response.result()[offset:end], is_last))

    def expire_results(self) -> None:
        """Drop finished results that their callers no longer fetch."""
        with self._lock:
            for query_id, running in list(self._running.items()):
                if running.response.done() and time.monotonic() - running.polled_s > RESULT_EXPIRY_S:
                    del self._running[query_id]


def _unpack(name: str, response: _Response, draft: Draft) -> Any:
    from flurm.accounting.queries import QUERIES

    if response.refusal is not None:
        raise TurnedDown(*response.refusal)
    draft.reports += reports.decode(response.records)
    return msgspec.msgpack.decode(response.result, type=QUERIES[name].result_type)

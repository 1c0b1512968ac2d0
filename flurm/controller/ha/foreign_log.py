"""Detects a joining controller whose Raft log belongs to another cluster.

Raft assumes that entries with the same index and term are identical, which holds only within one cluster. A cluster
restored from a backup continues the original's numbering, and separately bootstrapped clusters start alike. A member of
one would keep its own jobs in the other and acknowledge entries that it never stored.

A controller is therefore added only after it has shown the tail of its log. A log that ends before the leader's begins
cannot be compared, but a snapshot replaces it anyway.
"""

import contextlib
import itertools
import time
import zlib
from collections.abc import Callable
from pathlib import Path

import msgspec

from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.peers import PeerError, Peers, Responder
from flurm.raft.limits import MAX_CATCH_UP_FACTOR
from flurm.raft.records import Status
from flurm.storage import read_only
from flurm.storage.errors import StorageError
from flurm.util.threads import background_thread

LOG_TAIL_CALL = "end of log"
RELAY_CALL = "end of a newcomer's log"
"""The peer call kinds that this module serves. Only members can make these calls."""
CALL_TIMEOUT_S = 5.0
STARTUP_TIMEOUT_S = 20.0
"""How long to wait for a joining controller, which may still be starting."""
RETRY_DELAY_S = 0.1
TAIL_ENTRIES = 256
"""How many entries are compared.

The first entry of a term is the same in every cluster, and many entries may have been in flight.
"""


class JoinerUnreachableError(Exception):
    """No member could fetch the joining controller's log tail."""


class LogTail(msgspec.Struct, frozen=True):
    """The last index of a Raft log, and the (term, CRC) of its last entries by index."""

    last_index: int
    checksums: dict[int, tuple[int, int]] = msgspec.field(name="marks")
    commit_index: int | None = None


_encoder = msgspec.msgpack.Encoder()
_tail_decoder = msgspec.msgpack.Decoder(LogTail)
_relay_decoder = msgspec.msgpack.Decoder(tuple[str, str])


def serve_log_tail(env: BaseEnvironment, status: Callable[[], Status], respond: Callable[[bytes], None]) -> None:
    """Reply with the tail of this controller's Raft log, from a background thread."""

    def send_tail() -> None:
        """Reply with the Raft log's last index, the checksums of its last entries and the commit index."""
        current = status()
        respond(
            _encoder.encode(LogTail(current.last_index, _read_checksums(env, current.last_index), current.commit_index))
        )

    background_thread("sends the last Raft log position to another controller", send_tail).start()


def relay_log_tail(peers: Peers, payload: bytes, respond: Responder) -> None:
    """Fetch a joining controller's log tail on the leader's behalf, from a background thread."""
    member, address = _relay_decoder.decode(payload)

    def fetch_tail() -> None:
        """Ask the joining controller for the tail of its Raft log, and relay the answer to the leader."""
        try:
            respond(peers.call_at(member, address, LOG_TAIL_CALL, b"", CALL_TIMEOUT_S))
        except PeerError as error:
            respond.fail(error.reason)

    background_thread("asks a joining controller for its last Raft log position", fetch_tail).start()


def has_foreign_log(env: BaseEnvironment, status: Callable[[], Status], member: str, address: str) -> bool:
    """Return whether a joining controller has log entries that this leader does not.

    Raises JoinerUnreachableError.
    """
    assert env.peers is not None
    factor = min(status().timeout_factor, MAX_CATCH_UP_FACTOR)
    remote = _tail_decoder.decode(_fetch_log_tail(env.peers, member, address, factor))
    return logs_conflict(remote, LogTail(status().last_index, _read_checksums(env, remote.last_index)))


def logs_conflict(remote: LogTail, local: LogTail) -> bool:
    """Return whether two log tails differ by more than an uncommitted suffix that Raft would truncate.

    `local` must hold the checksums for the same indexes as `remote`.
    """
    first = min(
        (index for index, checksum in remote.checksums.items() if local.checksums.get(index, checksum) != checksum),
        default=None,
    )
    if first is None:
        return remote.last_index > local.last_index
    # A former member may have entries that were in flight when its leader failed and were never committed.
    shares_prefix = first - 1 in remote.checksums and first - 1 in local.checksums
    is_uncommitted = remote.commit_index is not None and remote.commit_index < first
    is_superseded = max(term for term, _ in remote.checksums.values()) < local.checksums[first][0]
    return not (shares_prefix and is_uncommitted and is_superseded)


def _fetch_log_tail(peers: Peers, member: str, address: str, timeout_factor: float) -> bytes:
    """Fetch a joining controller's encoded log tail, trying through each member in turn.

    The controller accepts only the members that it knows. Raises JoinerUnreachableError.
    """
    deadline_s, timeout_s = time.monotonic() + timeout_factor * STARTUP_TIMEOUT_S, timeout_factor * CALL_TIMEOUT_S
    for via in itertools.cycle([peers.member, *sorted(peers.status().keys() - {member})]):
        with contextlib.suppress(PeerError):
            if via == peers.member:
                return peers.call_at(member, address, LOG_TAIL_CALL, b"", timeout_s)
            return peers.call(via, RELAY_CALL, _encoder.encode((member, address)), timeout_s)
        if time.monotonic() >= deadline_s:
            break
        time.sleep(RETRY_DELAY_S)
    raise JoinerUnreachableError(member)


def _read_checksums(env: BaseEnvironment, last_index: int) -> dict[int, tuple[int, int]]:
    """Return (term, CRC) by index for the last local log entries up to `last_index`."""
    checksums = {}
    with contextlib.suppress(StorageError, OSError):  # The log is appended to and truncated concurrently.
        for entry in read_only.read_entries(Path(env.config.state_dir), last_index - TAIL_ENTRIES + 1, last_index):
            checksums[entry.index] = entry.term, zlib.crc32(entry.payload)
    return checksums

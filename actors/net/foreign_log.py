"""Whether a controller that is to be added has the log of another cluster.

Raft takes entries with the same index and term for the same entries, which holds within one cluster only. One that was
restored from a backup counts on where its former self did, and any two that were founded apart begin alike: a member
of the one would keep its own jobs in the other, and acknowledge entries that it has never stored. So a newcomer shows
the end of its log first, and is not added before it has. A log that ends before the leader's begins cannot be
compared, and need not be: a snapshot replaces it.

A former member may end otherwise too: what was under way when its leader fell has never counted, and Raft cuts it off.
"""

from __future__ import annotations

import contextlib
import itertools
import time
import zlib
from collections.abc import Callable
from pathlib import Path

import msgspec

from actors.net.peers import Answer, PeerError, Peers
from actors.surroundings import Surroundings
from flurm.raft.records import Status
from flurm.storage import dump
from flurm.storage.errors import StorageError
from flurm.threads import helper

CALL = "end of log"
RELAY = "end of a newcomer's log"
"""The kinds of these calls on the peers' wire, which members alone get at."""
ASK_S = 5.0
START_S = 20.0
"""How long a newcomer is waited for: it may just be starting."""
AGAIN_S = 0.1
COMPARED = 256
"""So many entries: those that open a term are the same in every cluster, and many may have been under way."""


class Silent(Exception):
    """The newcomer has shown its log to no member."""


class End(msgspec.Struct, frozen=True):
    """Where a log ends, and term and checksum of its last entries by their index."""

    last_index: int
    marks: dict[int, tuple[int, int]]
    commit_index: int | None = None


_encoder = msgspec.msgpack.Encoder()
_ends = msgspec.msgpack.Decoder(End)
_newcomers = msgspec.msgpack.Decoder(tuple[str, str])


def serve(env: Surroundings, status: Callable[[], Status], answer: Callable[[bytes], None]) -> None:
    """Show a leader the end of this controller's log; from a thread of its own."""

    def show() -> None:
        now = status()
        answer(_encoder.encode(End(now.last_index, _marks(env, now.last_index), now.commit_index)))

    helper("sends the last Raft log position to another controller", show).start()


def relay(peers: Peers, payload: bytes, answer: Answer) -> None:
    """Ask a newcomer on the leader's behalf; from a thread of its own."""
    member, address = _newcomers.decode(payload)

    def ask() -> None:
        try:
            answer(peers.call_at(member, address, CALL, b"", ASK_S))
        except PeerError as error:
            answer.fail(error.reason)

    helper("asks a joining controller for its last Raft log position", ask).start()


def is_foreign(env: Surroundings, status: Callable[[], Status], member: str, address: str) -> bool:
    """Whether that controller has entries which this one, the leader, has not. Raises Silent."""
    assert env.peers is not None
    theirs = _ends.decode(_await_answer(env.peers, member, address))
    return differs(theirs, End(status().last_index, _marks(env, theirs.last_index)))


def differs(theirs: End, ours: End) -> bool:
    """Whether a log is another than ours, whose marks are those of the same indexes, in more than a void end."""
    first = min((index for index, mark in theirs.marks.items() if ours.marks.get(index, mark) != mark), default=None)
    if first is None:
        return theirs.last_index > ours.last_index
    has_our_past = first - 1 in theirs.marks and first - 1 in ours.marks
    is_unused = theirs.commit_index is not None and theirs.commit_index < first
    is_overruled = max(term for term, _ in theirs.marks.values()) < ours.marks[first][0]
    return not (has_our_past and is_unused and is_overruled)


def _await_answer(peers: Peers, member: str, address: str) -> bytes:
    """A newcomer lets in only those whom it knows, so all members take turns at asking. Raises Silent."""
    deadline_s = time.monotonic() + START_S
    for asker in itertools.cycle([peers.member, *sorted(peers.status().keys() - {member})]):
        with contextlib.suppress(PeerError):
            if asker == peers.member:
                return peers.call_at(member, address, CALL, b"", ASK_S)
            return peers.call(asker, RELAY, _encoder.encode((member, address)), ASK_S)
        if time.monotonic() >= deadline_s:
            break
        time.sleep(AGAIN_S)
    raise Silent(member)


def _marks(env: Surroundings, last_index: int) -> dict[int, tuple[int, int]]:
    found = {}
    with contextlib.suppress(StorageError, OSError):  # the log is written and cut while it is read
        for entry in dump.entries(Path(env.config.state_dir), last_index - COMPARED + 1, last_index):
            found[entry.index] = entry.term, zlib.crc32(entry.payload)
    return found

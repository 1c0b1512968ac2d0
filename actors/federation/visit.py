"""Visit: the connection on which a sibling speaks, from its opening to its close.

Infos    READ, to itself
Effects  Hear, through the job manager: the sibling is answered when what it has said is committed
Errors   where that cannot be, it is hung up on, and says it again; a bug costs one message, or this connection

A slurmctld sends what it has queued in rounds, and takes the answers for those messages that it has tried in the same
second. So a round that gets through strikes off the messages of one that has just failed, and these are lost. None is
taken, then, in a second in which another may have failed.
"""

from __future__ import annotations

import errno
import socket
import time
from collections.abc import Iterator
from typing import Any

import structlog

from actors import messages as m
from actors.environment import ControllerEnvironment
from actors.federation.door import Visitor
from actors.federation.manager import NotCommitted, commit, line_name, member_of
from flurm.bridge.federation.contacts import Contact
from flurm.bridge.federation.reading import word_of
from flurm.bridge.federation.writing import ALONE
from flurm.core import commands as c
from flurm.core.effects import Done, Rejected, Reply
from flurm.core.federation import origin
from flurm.core.records.enums import Refusal
from flurm.core.records.letters import Lock, Sync
from flurm.keepalive import keep_alive
from flurm.otp import GenServer, NoReply, Ok, Overloaded, Stop
from protocol import messages as wire
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import DecodeError
from protocol.persist import Request
from protocol.schema import Record
from protocol.siblings import Item, pack_item, unpack_item

READ = "read"
WAIT_S, SEND_S, POLL_S = 0.5, 10.0, 0.01
MOST_WORDS, MOST_BYTES, MOST_OF_A_JOB = 200, 2 << 20, 8 << 20
"""In one command."""

Numbered = tuple[int, c.Heard]
log = structlog.get_logger(__name__)


class Visit(GenServer[ControllerEnvironment]):
    """Its state is the visitor."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        state: Visitor = args["visitor"]
        state = state._replace(connection=state.connection.dup())
        keep_alive(state.connection)
        state.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        contact = self._contact(state)
        contact.visit, contact.has_heard, contact.visits = state.server, False, contact.visits + 1
        self.cast(line_name(state.sibling), m.Changed())
        self.info(self.pid, READ)
        return Ok(state)

    def handle_info(self, message: Any, state: Visitor) -> NoReply | Stop:
        if message != READ:
            return NoReply(state)
        try:
            goes_on = self._read(state)
        except (OSError, DecodeError, NotCommitted) as error:
            log.info(
                "closing the connection from a federation sibling after an error", sibling=state.name, reason=str(error)
            )
            goes_on = False
        if not goes_on or not self.system.is_alive(self.pid):
            self.terminate("normal", state)  # for one that was killed nobody else does
            return Stop("normal", state)
        self.info(self.pid, READ)
        return NoReply(state)

    def _read(self, state: Visitor) -> bool:
        state.connection.settimeout(WAIT_S)
        try:
            data = state.connection.recv(1 << 18)
        except TimeoutError:
            return self._is_wanted(state)
        state.server.receive_data(data)
        state.connection.settimeout(SEND_S)
        while self._is_wanted(state) and isinstance(request := state.server.next_event(), Request):
            state.connection.sendall(state.server.answer(*self._answer(request, state)))
        return bool(data) and self._is_wanted(state)

    def _is_wanted(self, state: Visitor) -> bool:
        is_newest = self._contact(state).visit is state.server
        return is_newest and member_of(self.system.env, state.sibling) == state.name

    def _answer(self, request: Request, state: Visitor) -> tuple[int, Record]:
        if isinstance(request.record, wire.BufList) and request.number == MessageType.REQUEST_CTLD_MULT_MSG:
            code = wire.ReturnCode(self._hear_round(request.record, state))
            each = pack_item(Item(MessageType.RESPONSE_SLURM_RC, code), state.server.version or 0)
            return MessageType.RESPONSE_CTLD_MULT_MSG, wire.BufList([each] * len(request.record.list))
        if request.number not in ALONE or (word := self._word(Item(request.number, request.record), state)) is None:
            return MessageType.RESPONSE_SLURM_RC, wire.ReturnCode(errno.EINVAL)
        if isinstance(word[1], Lock):
            self._await_line(word[1].job_id, state)
        is_done = self._hear([word], state) == Done()
        return MessageType.RESPONSE_SLURM_RC, wire.ReturnCode(0 if is_done else int(Errno.ESLURM_FED_JOB_LOCK))

    def _hear_round(self, messages: wire.BufList, state: Visitor) -> int:
        """The answer to each of them; after EAGAIN a slurmctld says them again."""
        if time.monotonic() < state.since_s + 1 and _is_of_a_slurmctld(messages, state):
            time.sleep(1)  # this round fails too
            return errno.EAGAIN
        for some in self._in_parts(messages, state):
            self._hear(some, state)
        return 0

    def _in_parts(self, messages: wire.BufList, state: Visitor) -> Iterator[list[Numbered]]:
        """As many at a time as go into one command."""
        some, size = list[Numbered](), 0
        for each in messages.list:
            if some and (len(some) >= MOST_WORDS or size + len(each.data) > MOST_BYTES):
                yield some
                some, size = [], 0
            if (word := self._taken(each, state)) is not None:
                some.append(word)
                size += len(each.data)
        if some:
            yield some

    def _taken(self, packed: wire.BufferItem, state: Visitor) -> Numbered | None:
        """None for what is left out. Raises NotCommitted where the job_submit plugins have no time for it now."""
        busy = None
        with self.system.env.failures.of("processing messages from federation siblings"):
            try:
                return self._read_item(packed, state)
            except Overloaded as error:
                busy = error
        if busy is not None:
            raise NotCommitted(str(busy)) from busy
        return None

    def _read_item(self, packed: wire.BufferItem, state: Visitor) -> Numbered | None:
        try:
            word = self._word(unpack_item(packed, state.server.version or 0), state)
        except DecodeError as error:
            log.warning(
                "cannot decode a message from a federation sibling; ignoring it", sibling=state.name, reason=str(error)
            )
            return None
        if word is None or not isinstance(offer := word[1], c.Offered):
            return word
        job = offer.job if len(packed.data) <= MOST_OF_A_JOB else Rejected(Refusal.PATHNAME_TOO_LONG)
        if isinstance(job, Rejected):
            log.info("rejected a job from a federation sibling", job=offer.job_id, reason=job.text or job.code.value)
        return word[0], offer.with_(job=job)

    def _word(self, item: Item, state: Visitor) -> Numbered | None:
        service = self.system.env.service
        context = service.context(state.identity, state.server.version or 0, state.peer)
        return word_of(item, context, service.hooks.look) if context.cluster.federation else None

    def _await_line(self, job_id: int, state: Visitor) -> None:
        """A sibling that asks for a lock upon a letter is often faster than the note that the letter has arrived."""
        deadline_s = time.monotonic() + WAIT_S
        while time.monotonic() < deadline_s:
            cluster = self.system.env.published.cluster
            job = cluster.jobs.get(job_id)
            if job is None or job.tie is None or not origin.is_outdated_at(cluster, job, state.sibling):
                return
            time.sleep(POLL_S)

    def _hear(self, words: list[Numbered], state: Visitor) -> Reply:
        """Raises NotCommitted."""
        reply = commit(self, c.hearing(state.sibling, words, int(self.now_s())))
        if reply == Rejected(Refusal.INTERNAL) and len(words) > 1:
            for word in words:
                self._hear([word], state)
        self._contact(state).has_heard |= any(isinstance(word, Sync) for _, word in words)
        return reply

    def _contact(self, state: Visitor) -> Contact:
        return self.system.env.published.contacts.setdefault(state.sibling, Contact())

    def terminate(self, reason: Any, state: Visitor) -> None:
        if (contact := self._contact(state)).visit is state.server:
            contact.visit, contact.has_heard = None, False
        state.connection.close()

    def format_status(self, state: Visitor) -> Any:
        return {"sibling": state.name, "peer": state.peer[0]}


def _is_of_a_slurmctld(messages: wire.BufList, state: Visitor) -> bool:
    """FLURM gives its letters numbers."""
    try:
        return any(not unpack_item(first, state.server.version or 0).serial for first in messages.list[:1])
    except DecodeError:
        return False

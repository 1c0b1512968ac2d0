"""Line: this cluster's connection to one sibling, on which its letters go out in order.

Casts    Changed, from the manager and from that sibling's visit
Effects  Delivered, through the job manager, for what the sibling has confirmed
Errors   a sibling that is away is tried again and again; a letter that cannot be written is left out

Whenever either side has connected anew, the sibling gets the list of shared jobs: a slurmctld starts no job until it
has one. And it connects only when we do, so a line is made anew while no visit comes. Nor does it take back every copy
that it should: where it keeps refusing locks, a new connection has it send its own list.
"""

from __future__ import annotations

from itertools import groupby
from typing import Any

import msgspec
import structlog

from actors import messages as m
from actors.environment import ControllerEnvironment
from actors.federation.manager import NotCommitted, commit, confirm, member_of
from flurm.bridge.context import Context
from flurm.bridge.federation.contacts import Contact
from flurm.bridge.federation.writing import ALONE, message_of, sync_for
from flurm.core.commands import Delivered
from flurm.core.federation import post
from flurm.core.records.case import lowered
from flurm.core.records.letters import Letter, Lock
from flurm.net.persistent import Connection, TurnedDown
from flurm.net.rpc import Unreachable
from flurm.otp import GenServer, NoReply, Ok, Stop
from protocol import messages as wire
from protocol.auth import Identity
from protocol.constants import MessageType
from protocol.dbd_constants import PersistType
from protocol.siblings import Item, pack_item
from protocol.versions import NEWEST, OLDEST

LOOK_S = 1.0
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.25, 5.0
UNVISITED_S, LONGEST_UNVISITED_S = 3.0, 60.0
MOST_REFUSALS = 30
MOST_LETTERS, MOST_BYTES = 200, 4 << 20
"""In one round. A sibling that has not answered one gets fewer in the next: its job_submit script may be slow."""
SHRINKS = 8

Address = tuple[str, int]
log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """The connection, and what it owes beside letters."""

    sibling: int
    name: str
    connection: Connection | None = None
    registered: Address | None = None
    """Where the registry had the sibling when that was made."""
    visits: int = 0
    """How many the sibling had begun when it was last listed jobs."""
    sync: Item | None = None
    """The list that it is to get, behind all letters that are older."""
    pause_s: float = 0.0
    next_s: float = 0.0
    visited_s: float = 0.0
    patience_s: float = UNVISITED_S
    refusals: int = 0
    """Rounds on this connection in which a slurmctld has refused a lock."""
    most_letters: int = MOST_LETTERS


class Line(GenServer[ControllerEnvironment]):
    """Ends when its sibling is none any more, or another controller is in charge."""

    vsn = 1
    coalesced = (m.Changed,)

    def init(self, args: dict[str, Any]) -> Ok:
        self.cast(self.pid, m.Changed())
        return Ok(State(args["sibling"], args["name"]))

    def handle_cast(self, message: Any, state: State) -> NoReply | Stop:
        return self._go_on(state)

    def handle_info(self, message: Any, state: State) -> NoReply | Stop:
        return self._go_on(state)

    def _go_on(self, state: State) -> NoReply | Stop:
        if member_of(self.system.env, state.sibling) != state.name or not self.system.is_alive(self.pid):
            self._hang_up(state)
            return Stop("normal", state)
        if state.connection is None and self.monotonic_s() < state.next_s and not self._is_greeted(state):
            return NoReply(state, timeout_s=min(LOOK_S, state.next_s - self.monotonic_s()))
        try:
            has_more = self._deliver(self._connected(state), state)
        except (Unreachable, TurnedDown, NotCommitted) as error:
            if not state.pause_s:
                log.warning(
                    "cannot deliver messages to a federation sibling; will retry", sibling=state.name, reason=str(error)
                )
            self._hang_up(state)
            state.visits = self._contact(state).visits
            state.pause_s = min(2 * state.pause_s or FIRST_PAUSE_S, LONGEST_PAUSE_S)
            state.next_s = self.monotonic_s() + state.pause_s
            return NoReply(state, timeout_s=min(LOOK_S, state.pause_s))
        state.pause_s = 0.0
        if has_more:
            self.cast(self.pid, m.Changed())
        return NoReply(state, timeout_s=LOOK_S)

    def _is_greeted(self, state: State) -> bool:
        return self._contact(state).visits != state.visits

    def _connected(self, state: State) -> Connection:
        """The connection, or a new one in the place of one that is of no use."""
        contact, now_s = self._contact(state), self.monotonic_s()
        site = self.system.env.published.cluster.registry.sites.get(state.name)
        registered = (site.host, site.port) if site is not None and site.host and site.port else None
        if contact.visit is not None:
            state.visited_s, state.patience_s = now_s, UNVISITED_S
        is_unvisited = now_s - state.visited_s > state.patience_s
        if state.connection is not None:
            has_moved = registered not in (None, state.registered)
            if not (is_unvisited or has_moved or state.refusals >= MOST_REFUSALS or state.connection.is_hung_up):
                return state.connection
            if is_unvisited:
                self._be_found(state)
            self._hang_up(state)
        version = contact.version if contact.visit is not None or site is None else site.version
        state.connection = self._connect([each for each in (registered, contact.came_from) if each], version)
        state.registered, state.visited_s, state.visits, contact.is_open = registered, self.monotonic_s(), -1, True
        state.refusals = 0
        log.info("connected to a federation sibling", sibling=state.name, release=state.connection.version.name)
        return state.connection

    def _be_found(self, state: State) -> None:
        """A slurmctld may go on calling an earlier leader."""
        if state.patience_s > UNVISITED_S and self.system.env.accounts is not None:
            self.system.env.accounts.is_missed = True
        state.patience_s = min(2 * state.patience_s, LONGEST_UNVISITED_S)

    def _connect(self, addresses: list[Address], version: int) -> Connection:
        env, config = self.system.env, self.system.env.config
        init = wire.PersistInit(0, lowered(config.cluster_name), PersistType.FED, config.slurmctld_port)
        failure: Exception = Unreachable(
            "the sibling cluster's controller has not registered with the accounting daemon"
        )
        confirm(self)
        for address in dict.fromkeys(addresses):
            try:
                return Connection(
                    address, init, env.authority.signer, version=min(max(version, OLDEST), NEWEST),
                    timeout_s=config.message_timeout, source=config.slurmctld_host,
                )  # fmt: skip
            except (Unreachable, TurnedDown) as error:
                failure = error
        raise failure

    def _deliver(self, connection: Connection, state: State) -> bool:
        """One round; whether there was anything to do."""
        contact = self._contact(state)
        if self._is_greeted(state):
            state.visits, contact.has_told = contact.visits, False
            commit(self, Delivered(state.sibling, now_s=int(self.now_s())))  # so the list has a new number
            state.sync = sync_for(state.sibling, context) if (context := self._context(connection)) else None
        if (context := self._context(connection)) is None:
            return False
        letters = post.waiting(context.cluster, state.sibling, state.most_letters)
        if letters := [each for each in letters if state.sync is None or each.number <= state.sync.serial]:
            confirm(self)
            commit(self, self._round(letters, connection, context, state))
        elif state.sync is not None:
            _send_together(connection, [pack_item(state.sync, connection.version)])
            state.sync, contact.has_told = None, True
        else:
            return False
        return True

    def _round(self, letters: list[Letter], connection: Connection, context: Context, state: State) -> Delivered:
        """`_sent`, and how many letters the next round may have."""
        began_s = self.monotonic_s()
        try:
            delivered = self._sent(letters, connection, context, state)
        except Unreachable:
            state.most_letters = max(1, len(letters) // SHRINKS)
            raise
        if self.monotonic_s() - began_s < self.system.env.config.message_timeout / 4:
            state.most_letters = min(max(state.most_letters, 2 * len(letters)), MOST_LETTERS)
        return delivered

    def _sent(self, letters: list[Letter], connection: Connection, context: Context, state: State) -> Delivered:
        """Send the first of these, as many as are not too much at once."""
        written, size, answers = list[tuple[Letter, Item, wire.BufferItem]](), 0, []
        for letter in letters:
            upto = letter.number
            with self.system.env.failures.of("encoding messages for federation siblings"):
                if (item := message_of(letter, state.sibling, context)) is not None:
                    written.append((letter, item, pack_item(item, connection.version)))
                    size += written[-1][2].buf_size
            if size > MOST_BYTES:
                break
        for is_alone, run in groupby(written, lambda each: each[1].msg_type in ALONE):
            if not is_alone:
                _send_together(connection, [packed for _, _, packed in run])
            for letter, item, _ in run if is_alone else ():
                assert isinstance(item.body, wire.SiblingMessage)
                is_done = connection.ask(item.msg_type, item.body) == wire.ReturnCode()
                answers += [(letter.number, letter.word.job_id, is_done)] if isinstance(letter.word, Lock) else []
        if not post.line_to(context.cluster, state.sibling).heard:
            state.refusals += not all(is_granted for _, _, is_granted in answers)
        return Delivered(state.sibling, upto, tuple(answers), now_s=int(self.now_s()))

    def _context(self, connection: Connection) -> Context | None:
        context = self.system.env.service.context(Identity(0, 0), connection.version, ("", 0))
        return context if context.cluster.federation is not None else None

    def _contact(self, state: State) -> Contact:
        return self.system.env.published.contacts.setdefault(state.sibling, Contact())

    def _hang_up(self, state: State) -> None:
        connection, state.connection, state.sync = state.connection, None, None
        contact = self._contact(state)
        contact.is_open = contact.has_told = False
        if connection is not None:
            connection.close()

    def terminate(self, reason: Any, state: State) -> None:
        self._hang_up(state)

    def format_status(self, state: State) -> Any:
        line = post.line_to(self.system.env.published.cluster, state.sibling)
        return {"sibling": state.name, "is_open": state.connection is not None, "letters": line.end - line.first}


def _send_together(connection: Connection, items: list[wire.BufferItem]) -> None:
    answer = connection.ask(MessageType.REQUEST_CTLD_MULT_MSG, wire.BufList(items))
    if not isinstance(answer, wire.BufList):
        raise Unreachable(f"unexpected reply from the federation sibling: {answer!r:.80}")

"""The actor that looks after this node's data sets and full disks (`flurm.node.data_sets`).

Calls    FetchData -> CacheState
Infos    "report", its own timer; RoundDone, from its thread
Effects  sends a StorageReport and follows the leader's orders; copies, fetches and deletes data sets in threads

It keeps nothing that a restart would need. Interrupted work continues when the leader or a job asks for it again.
"""

import errno
import threading
import time
from collections.abc import Collection
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import structlog

from flurm.node.copies.service import open_store
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeEnvironment
from flurm.node.data_sets import disks, holding
from flurm.node.data_sets.leader import ask_leader
from flurm.node.data_sets.service import open_cache
from flurm.node.leftovers import Leftovers
from flurm.otp import GenServer, NoReply, Ok, OtpError, Reply, Sender
from flurm.trees.calls import CopyError
from flurm.trees.holders import digest_of
from flurm.trees.stored import StoredTree
from flurm.util.disk_space import NoRoomError, free_bytes
from flurm.util.linked_pool import LinkedPool
from protocol.data_sets import CacheState, StorageOrders, StorageReport, VersionInfo, WatchedDisk

RETRY_S, REGISTRATION_POLL_S, ASK_AGAIN_S = 10.0, 0.5, 0.1
DECLINE_S = 60.0
"""How long a version that this node has failed to copy is left to other nodes."""
FAILURE_KEPT_S = 3.0
"""How long the jobs that wait for a version are told of a failed fetch, before the next attempt."""
MAX_FETCHES, MAX_FETCHES_PER_USER = 8, 2
_ERRORS = (CopyError, NoRoomError, OSError)

log = structlog.get_logger(__name__)


@dataclass
class Transfer:
    """A version that a thread copies or fetches."""

    version: VersionInfo
    uid: int = 0
    future: Future[None] = field(default_factory=Future)
    stop: threading.Event = field(default_factory=threading.Event)
    done_bytes: int = 0
    ended_s: float = 0.0

    def advance(self, size: int = 0) -> None:
        """Count bytes. Raises CopyError if the transfer is no longer wanted."""
        if self.stop.is_set():
            raise CopyError(errno.ECANCELED, "the transfer was stopped")
        self.done_bytes += size


class RoundDone(msgspec.Struct, frozen=True):
    """The end of a round, with the leader's orders if it gave any."""

    delay_s: float
    orders: StorageOrders | None = None


@dataclass
class State:
    """The actor's threads and transfers."""

    pool: LinkedPool
    leftovers: Leftovers | None = None
    copy: Transfer | None = None
    fetches: dict[str, Transfer] = field(default_factory=dict)
    declined_until_s: dict[str, float] = field(default_factory=dict)
    watched: list[WatchedDisk] = field(default_factory=list)


class StorageKeeper(GenServer[NodeEnvironment]):
    """The actor that reports this node's data sets to the leader, and fetches those that jobs need."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Start the first round at once."""
        self.send_after(0, "report")
        return Ok(State(LinkedPool("transfers data sets", MAX_FETCHES + 2, expected=_ERRORS)))

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply:
        """Start to fetch a version, or say how far that is."""
        match request:
            case m.FetchData(version, uid):
                return Reply(self._fetch(version, uid, state), state)
        raise NotImplementedError(f"{request!r}")

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Start a round, or act on its result."""
        match message:
            case "report":
                self._start_round(state)
            case RoundDone(delay_s, orders):
                if orders is not None:
                    state.watched = orders.watch
                    self._follow_copy_order(orders.copy, state)
                self.send_after(delay_s, "report")
        return NoReply(state)

    def terminate(self, reason: Any, state: State) -> None:
        """Stop the transfers without waiting for them."""
        for transfer in filter(None, (state.copy, *state.fetches.values())):
            transfer.stop.set()
        state.pool.shutdown(wait=False, cancel_futures=True)

    def _start_round(self, state: State) -> None:
        env, now_s = self.system.env, time.monotonic()
        if env.settings.has_slurm_conf or not env.controllers.last_contact_s:
            self.send_after(RETRY_S if env.settings.has_slurm_conf else REGISTRATION_POLL_S, "report")
            return
        if state.copy is not None and state.copy.future.done():
            if error := state.copy.future.exception():
                log.warning("cannot copy a data set", data_set=state.copy.version.name, reason=str(error))
                state.declined_until_s[state.copy.version.id] = now_s + DECLINE_S
            state.copy = None
        state.declined_until_s = {key: until_s for key, until_s in state.declined_until_s.items() if until_s > now_s}
        self._forget_old_fetches(state)
        measure = partial(disks.measure_leftovers, self.system)
        state.leftovers = state.leftovers or Leftovers(Path(env.settings.spool_dir), measure)
        state.pool.submit(self._run_round, [*state.declined_until_s], {*state.fetches}, state.watched, state.leftovers)

    def _run_round(
        self, declined: list[str], fetching: Collection[str], watched: list[WatchedDisk], leftovers: Leftovers
    ) -> None:
        """Report, and delete what the leader says. This runs in a thread."""
        env, result = self.system.env, RoundDone(RETRY_S)
        store, cache = open_store(env.settings), open_cache(env)
        try:
            heads, cached = holding.list_heads(store), [each for each in cache.ids() if each not in fetching]
            digests = {key: digest_of(head.pages) if head.generation else "" for key, head in heads.items()}
            free, room_bytes = [*disks.measure(watched, cache, self.system)], cache.room_bytes() + cache.size()
            spool_bytes = free_bytes(str(env.settings.spool_dir))
            damage, node = disks.describe_damage(store, cache), env.settings.node_name
            report = StorageReport(
                node, digests, room_bytes, declined, cached, free, spool_bytes, damage, leftovers.describe()
            )
            if (orders := ask_leader(env.controllers, report)) is None:
                result = RoundDone(ASK_AGAIN_S)
                return
            result = RoundDone(orders.interval_s, orders)
            wanted = {*orders.uploads, *declined, orders.copy and orders.copy.id}
            for version_id in orders.discard:
                store.remove(holding.PREFIX + version_id)
            for version_id in (key for key in heads if not digests[key] and key not in wanted):
                holding.remove_unfinished(store, version_id)
            cache.evict({*orders.evict, *(each for each in cached if cache.find(each) is None)})
            cache.free_up(-cache.room_bytes())
        except CopyError as error:  # Other actors report that the controllers are away.
            log.debug("cannot report the data sets", reason=str(error))
        except (OSError, OtpError) as error:
            log.warning("cannot look after the data sets in the spool directory", reason=str(error))
        finally:
            self.system.info(self.pid, result)

    def _follow_copy_order(self, version: VersionInfo | None, state: State) -> None:
        if state.copy is not None:
            if version is None or version.id != state.copy.version.id:
                state.copy.stop.set()
        elif version is not None:
            state.copy = Transfer(version)
            state.copy.future = state.pool.submit(self._run_copy, state.copy)

    def _run_copy(self, transfer: Transfer) -> None:
        env, version = self.system.env, transfer.version
        store, cache = open_store(env.settings), open_cache(env)
        cache.free_up(version.size - holding.reusable_bytes(store, version) - cache.room_bytes())
        holding.copy_version(version, store, env.authority.signer, transfer.advance)

    def _fetch(self, version: VersionInfo, uid: int, state: State) -> CacheState:
        self._forget_old_fetches(state)
        if (transfer := state.fetches.get(version.id)) is not None:
            return _describe(transfer)
        users = [other.uid for other in state.fetches.values() if not other.future.done()]
        if len(users) < MAX_FETCHES and users.count(uid) < MAX_FETCHES_PER_USER:
            transfer = state.fetches[version.id] = Transfer(version, uid)
            transfer.future = state.pool.submit(self._run_fetch, transfer)
        return CacheState()

    def _forget_old_fetches(self, state: State) -> None:
        cutoff_s = time.monotonic() - FAILURE_KEPT_S
        state.fetches = {key: each for key, each in state.fetches.items() if not 0 < each.ended_s < cutoff_s}

    def _run_fetch(self, transfer: Transfer) -> None:
        env, version = self.system.env, transfer.version
        try:
            if (cache := open_cache(env)).find(version.id) is None:
                call, head = holding.connect(version, open_store(env.settings), env.authority.signer)
                cache.fetch(version, StoredTree(call, head.pages), transfer.advance)
        finally:
            transfer.ended_s = time.monotonic()


def _describe(transfer: Transfer) -> CacheState:
    match transfer.future.exception() if transfer.future.done() else None:
        case None:
            return CacheState(done_bytes=transfer.done_bytes)
        case NoRoomError() as error:
            return CacheState(error.path, error=str(error), no_room=(error.free, error.needed))
        case error:
            is_away = isinstance(error, CopyError) and error.number == errno.EHOSTUNREACH
            return CacheState(error=str(error), may_recover=is_away and bool(transfer.version.holders))

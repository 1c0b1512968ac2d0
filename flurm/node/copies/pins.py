"""Pins: the instants that `--from --now` takes of a job that has not ended.

A pin is a tree in this node's store. It has one generation, so every node and run of the job that asks for it gets the
same files. Only the owner of a job can pin its files, and only that user can find the pin.
"""

import contextlib
import errno
import threading
import time
from concurrent.futures import Future, wait
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from flurm.node import job_directory
from flurm.node.copies import durability
from flurm.node.copies.directories import output_paths
from flurm.node.copies.service import in_background, is_owner, open_store
from flurm.node.copies.watcher import Look
from flurm.node.copies.watcher_link import WatcherLink
from flurm.node.daemon.allocation_check import JobPhase, list_job_phases
from flurm.node.daemon.authorization import recorded_owner
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import DeferredResponse, RpcExchange
from flurm.otp import OtpError
from flurm.slurm import name_service
from flurm.trees import blobs, holders
from flurm.trees.calls import Call, CopyError
from flurm.trees.listing import Head
from flurm.trees.live import MAX_SAVE_WAIT_S
from flurm.trees.messages import Commit, Open
from flurm.util.threads import background_thread
from protocol.auth.identity import Identity
from protocol.job_copies import PinFiles, Pinned

PREFIX = "pin-"
MAX_PER_USER, REPLY_S, LOOK_INTERVAL_S = 4, 2.0, 0.1
_running: dict[str, dict[str, Future[Pinned]]] = {}
"""The pins that are being made, or whose failure nobody has been told, by owner and name."""
_lock = threading.Lock()


def serve(request: PinFiles, exchange: RpcExchange, system: NodeSystem) -> DeferredResponse:
    """Find or begin a pin. The client repeats its request while that is pending."""
    return in_background(lambda: msgspec.json.encode(pin(request, exchange.identity, system)), is_daemon=False)


def pin(request: PinFiles, caller: Identity, system: NodeSystem) -> Pinned:
    """Return the answer to a request. Raises OSError or ValueError."""
    store, is_trusted = open_store(system.env.settings), caller.uid in system.env.settings.trusted_uids
    if not (owner := caller.name or (is_trusted and name_service.user_name(caller.uid))):
        return Pinned()
    name = PREFIX + blobs.digest_of(repr((owner, request.key)).encode())
    if store.lacks_head(name):  # Another instant would differ from the one that the job's other nodes have.
        return Pinned(error=f"{store.root / name}/head is damaged")
    if (head := store.head(name)) and head.generation:
        return Pinned(name)
    if request.copy_name and (copy := store.head(request.copy_name)) and (is_trusted or is_owner(caller, copy.owner)):
        fill = partial(_fill_from_copy, store.copy(request.copy_name), copy, request.generation)
    elif (record := _find_directory(request, system)) and (is_trusted or recorded_owner(record, caller) == caller.uid):
        fill = partial(_fill_from_directory, request, record, system)
    else:
        return Pinned()

    def make(future: Future[Pinned]) -> None:
        result = Pinned(error="see the node's log")
        labels = {"pinned_for": request.job_id, "dropped": request.dropped, "notice": request.notice}
        try:
            (target := store.copy(name))(Open(owner, 0, labels))
            result = Pinned(name if fill(target) else "")
        except (CopyError, OSError, OtpError, ValueError) as error:
            result = Pinned(error=str(error))
        finally:
            with contextlib.suppress(OSError):
                if not result.name:
                    store.remove(name)
            future.set_result(result)

    with _lock:
        running = _running.setdefault(owner, {})
        if name not in running:
            if (head := store.head(name)) and head.generation:  # It has been completed just now.
                return Pinned(name)
            running = _running[owner] = {key: each for key, each in running.items() if not each.done()}
            if len(running) >= MAX_PER_USER:
                return Pinned(is_pending=True)
            running[name] = Future()
            background_thread("pins a job's files", partial(make, running[name])).start()
        future = running[name]
    if not wait([future], REPLY_S).done:
        return Pinned(is_pending=True)
    with _lock:
        if _running[owner].get(name) is future:
            del _running[owner][name]
    return future.result()


def remove_unused(system: NodeSystem) -> None:
    """Delete the pins whose jobs have finished. Raises OSError."""
    store = open_store(system.env.settings)
    for name in store.names():
        if name.startswith(PREFIX) and (head := store.intact_head(name)):
            phases = list_job_phases([head.labels["pinned_for"]], system).values()  # An array has those of its tasks.
            if phases and JobPhase.ACTIVE not in phases:
                store.remove(name)


def _find_directory(request: PinFiles, system: NodeSystem) -> dict[str, Any] | None:
    spool_dir, name = Path(system.env.settings.spool_dir), request.directory_name
    is_usable = name and durability.find(spool_dir, name) is not durability.Durability.DOUBTED
    return job_directory.load_record(spool_dir, name) if is_usable else None


def _fill_from_copy(source: Call, head: Head, digest: str, target: Call) -> bool:
    generations = [(head.pages, head.made_s), (head.latest_pages, head.updated_s)]
    generations += [(head.previous.pages, head.previous.made_s)] if head.previous else []
    # A job that runs may have replaced the generation by a newer instant.
    pages, made_s = next((each for each in generations if holders.digest_of(each[0]) == digest), generations[0])
    holders.supply(source, pages, target)
    target(Commit(pages, age_s=time.time() - made_s))
    return True


def _fill_from_directory(request: PinFiles, record: dict[str, Any], system: NodeSystem, target: Call) -> bool:
    """Make the generation, unless the directory is not this node's own or its save was cut. Return whether it did."""
    outputs = output_paths(Path(system.env.settings.spool_dir), record["job_id"], record["path"])
    deadline_s = time.monotonic() + MAX_SAVE_WAIT_S
    with contextlib.closing(WatcherLink(system, record["job_id"])) as watcher:
        wanted = {"pinned": request.path, "run": request.run, "rank": request.rank, "outputs": outputs}
        watcher.start(record | wanted | {"knows_verdict": bool(request.notice)})
        while not (outcome := watcher.ask(Look(Commit(), False, None), lambda: target)).generation:
            if outcome.state in ("shared", "cut"):
                return False
            if outcome.problem or outcome.holder_error:
                raise CopyError(*outcome.holder_error or (errno.EIO, outcome.problem))
            if time.monotonic() > deadline_s:
                raise CopyError(errno.ETIMEDOUT, f"{outcome.saving or request.path} is always being written")
            time.sleep(LOOK_INTERVAL_S)
    return True

"""Gives the files of ended jobs their second copy again after a machine is lost.

Whenever a node that may share files with this one restarts, goes down, stays away, finds damage or leaves the cluster,
this node asks the others what they have. Nothing else is believed, because a machine may return with an empty or an
older disk. Any holder of a job's last copy then makes the next one, and the job's own node sends again what its holder
has lost.
"""

import errno
import json
import math
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import batched
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog

from flurm.node import job_directory, output_records
from flurm.node.copies import ledger, peers, service
from flurm.node.copies.states import DirectoryCopy, Stage
from flurm.node.daemon import messages as m
from flurm.node.daemon.allocation_check import JobPhase, list_job_phases
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import DeferredResponse, RpcExchange
from flurm.node.daemon.user_file_ops import request_file_op
from flurm.trees import holders
from flurm.trees.calls import CopyError, Pipeline, decode_reply
from flurm.trees.messages import Open, encode
from protocol import job_copies as wire
from protocol.extensions import SLOW_TIMEOUT_S, CopiedOutput
from protocol.job_copies import FindFiles, FindHolders, Holder, JobFiles, OutputHeader, SendAgain
from protocol.job_output import CHUNK_BYTES

RETRY_S = 60.0

log = structlog.get_logger(__name__)


class _View(NamedTuple):
    """The facts about another node."""

    started_s: int
    is_up: bool
    is_given_up: bool
    damage: str


class Healer:
    """This node's latest knowledge of the others. It belongs to one thread."""

    def __init__(self, system: NodeSystem) -> None:
        """Know nothing yet, so that the first round checks everything."""
        self._system, self._node = system, system.env.settings.node_name
        self._store, self._outputs = (
            service.open_store(system.env.settings),
            service.open_output_store(system.env.settings),
        )
        self._views: dict[str, _View] | None = None
        self._away_since_s: dict[str, float] = {}
        self._origins: dict[str, str] = {}
        """The node that each held copy is from."""
        self._orphans: set[str] = set()
        """The held copies whose node has left. If it joined and left between two rounds, only these show it."""
        self._partners: dict[JobFiles, str] = {}
        """Another node that had each held copy's files when it was last asked."""
        self._retry_s = math.inf

    def run_round(self) -> None:
        """Check and heal if anything has happened to the other nodes. Raises CopyError or OSError."""
        self._origins = {name: self._origins.get(name) or self._read_origin(name) for name in self._store.names()}
        related = {
            *self._origins.values(),
            *self._partners.values(),
            *self._outputs.list_origins(),
            *(self._views or ()),
        }
        if (others := self._find(self._node, related)) is None:
            return  # No controller answers.
        now_s = time.monotonic()
        self._away_since_s = {
            name: self._away_since_s.get(name, now_s) for name, each in others.items() if not each.is_up
        }
        views = {
            name: _View(
                each.started_s, each.is_up, now_s - self._away_since_s.get(name, now_s) >= ledger.AWAY_S, each.damage
            )
            for name, each in others.items()
        }
        members, earlier_orphans = {"", self._node, *others}, self._orphans
        self._orphans = {name for name, origin in self._origins.items() if origin not in members}
        if views != self._views or self._orphans - earlier_orphans or now_s >= self._retry_s:
            self._retry_s, self._views = now_s + RETRY_S, views
            self._offer_copies(others)
            is_complete = self._check_own(others) & self._check_held(others, views)
            self._retry_s = math.inf if is_complete else self._retry_s

    def _read_origin(self, name: str) -> str:
        head = self._store.intact_head(name)
        return str(head.labels.get("node", "")) if head else ""

    def _find(self, node: str, in_use: set[str]) -> dict[str, Holder] | None:
        found = peers.find_holders(self._system.env.controllers, FindHolders(node, sorted(in_use)[: wire.MAX_REPORTED]))
        return None if found is None else {holder.name: holder for holder in found if holder.name != self._node}

    def _ask(self, holder: Holder, files: Sequence[JobFiles]) -> list[bool] | None:
        """Return whether a node has each of these, or None if it does not say."""
        address, signer, answers = (holder.host, holder.port), self._system.env.authority.signer, list[bool]()
        try:
            for batch in batched(files, wire.MAX_ASKED, strict=False):
                reply = peers.ask_holder(address, signer, FindFiles([*batch]), SLOW_TIMEOUT_S)
                answers += msgspec.json.decode(reply, type=list[bool])
        except CopyError, ValueError:
            return None
        return answers

    def _check_own(self, others: dict[str, Holder]) -> bool:
        """Have the finished copies sent again that their holders lack. The ledger sees to holders that are gone."""
        by_holder, is_complete = defaultdict[str, list[tuple[JobFiles, SendAgain]]](list), True
        for copy in ledger.load_copies(Path(self._system.env.settings.spool_dir)):
            if isinstance(copy, DirectoryCopy) and copy.stage in (Stage.COPIED, Stage.RUNNING):
                files = JobFiles(copy.job_id, wire.directory_copy_name(copy.name, copy.rank), copy.run, copy.is_done)
                by_holder[copy.holder].append((files, SendAgain(copy.job_id, copy.name, copy.holder)))
            elif not isinstance(copy, DirectoryCopy) and "stdout" in copy.positions:
                files = JobFiles(copy.job_id, "stdout", copy.run, copy.is_done, self._node)
                by_holder[copy.holder].append((files, SendAgain(copy.job_id, "", copy.holder)))
        for name, pairs in by_holder.items():
            if name in others and others[name].is_up:
                answers = self._ask(others[name], [files for files, _ in pairs])
                is_complete &= answers is not None
                for (_, request), is_there in zip(pairs, answers or (), strict=False):
                    if not is_there:
                        self._system.cast(m.COPIES, request)
        return is_complete

    def _list_held(self) -> Iterator[tuple[str, JobFiles]]:
        for name in self._store.names():
            if (head := self._store.intact_head(name)) and head.latest_pages and "node" in (labels := head.labels):
                yield labels["node"], JobFiles(labels["job_id"], name, labels["run"], bool(labels.get("is_final")))
        for header in self._outputs.headers():
            yield header.node, JobFiles(header.job_id, header.stream, header.run, header.is_final, header.node)

    def _offer_copies(self, others: dict[str, Holder]) -> None:
        """Tell the controller of the copies from which a job can continue, in case the holder that it knows is lost."""
        up = {self._node, *(name for name, other in others.items() if other.is_up)}
        orphaned = [files for origin, files in self._list_held() if origin not in up and not files.origin]
        phases = list_job_phases(sorted({files.job_id for files in orphaned}), self._system) if orphaned else {}
        if needed := [files for files in orphaned if phases.get(files.job_id) is JobPhase.ACTIVE]:
            self._system.cast(m.COPIES, m.HeldForOthers(needed))

    def _check_held(self, others: dict[str, Holder], views: dict[str, _View]) -> bool:
        """Copy what no other node has, and report what stays on this one alone."""
        by_origin, singles = defaultdict[str, list[JobFiles]](list), dict[int, str]()
        for origin, files in self._list_held():
            by_origin[origin].append(files)
        earlier, self._partners, lonely, is_complete = self._partners, {}, [], True
        for origin, held in by_origin.items():
            # Readers look for a copy on the first nodes after its origin.
            places = [origin, *(self._find(origin, set()) or ())]
            known = self._find(self._node, set(places)) or {}
            targets = [known[name] for name in places if name in known and known[name].is_up]
            for other in targets:
                if (answers := self._ask(other, held)) is None:
                    is_complete, answers = False, [earlier.get(files, origin) == other.name for files in held]
                self._partners |= {files: other.name for files, is_there in zip(held, answers, strict=True) if is_there}
                held = [files for files in held if files not in self._partners]
            for files in held:
                partner = earlier.get(files, origin)
                if (view := views.get(partner)) and not view.is_up:
                    self._partners[files] = partner
                is_waiting = view is not None and not (view.is_up or view.is_given_up)
                singles[files.job_id] = f"{partner} is down" if is_waiting else f"{partner} no longer has them"
                lonely += [] if is_waiting else [(files, targets)]
        self._system.cast(m.COPIES, m.HeldAlone(dict(singles)))
        failed = {files.job_id for files, targets in lonely if not self._heal(files, targets)}
        healed = {files.job_id for files, _ in lonely} - failed
        self._system.cast(
            m.COPIES, m.HeldAlone({job_id: text for job_id, text in singles.items() if job_id not in healed})
        )
        return is_complete and not failed

    def _heal(self, files: JobFiles, targets: Sequence[Holder]) -> bool:
        for target in targets:
            try:
                if files.origin:
                    self._copy_output(files, target)
                else:
                    self._copy_directory(files, target)
            except (CopyError, OSError) as error:
                log.warning("cannot make a second copy again", job=files.job_id, node=target.name, reason=str(error))
            else:
                self._partners[files] = target.name
                return True
        return False

    def _copy_directory(self, files: JobFiles, target: Holder) -> None:
        if head := self._store.intact_head(files.name):
            exchange = peers.exchange_with((target.host, target.port), self._system.env.authority.signer, files.name)
            with Pipeline(exchange) as call:
                call(
                    Open(
                        head.owner, head.epoch, {key: value for key, value in head.labels.items() if key != "previous"}
                    )
                )
                holders.mirror(self._store.copy(files.name), head, call)

    def _copy_output(self, files: JobFiles, target: Holder) -> None:
        header: OutputHeader | None = self._outputs.intact_header(files.job_id, files.origin, files.name)
        for offset in range(0, header.size or 1, CHUNK_BYTES) if header else ():
            assert header is not None
            end = offset + len(chunk := self._outputs.read(header, offset))
            part = msgspec.structs.replace(header, size=end, is_final=header.is_final and end == header.size)
            request = CopiedOutput(files.origin, encode(wire.AppendOutput([(part, offset)], chunk)))
            reply = peers.ask_holder(
                (target.host, target.port), self._system.env.authority.signer, request, SLOW_TIMEOUT_S
            )
            if not all(decode_reply(reply, wire.Appended).stored):
                raise CopyError(errno.EAGAIN, "it has refused a part of the output")


def serve_find(request: FindFiles, exchange: RpcExchange, system: NodeSystem) -> DeferredResponse:
    """Tell another node which of some jobs' files this one has, be it in a copy or as their own node."""
    return service.in_background(lambda: msgspec.json.encode(find_files(request.files, system)), is_daemon=True)


def find_files(wanted: Sequence[JobFiles], system: NodeSystem) -> list[bool]:
    """Return whether this node has each of these, or later ones. Raises OSError."""
    settings = system.env.settings
    spool_dir, store, outputs = (
        Path(settings.spool_dir),
        service.open_store(settings),
        service.open_output_store(settings),
    )
    found, unconfirmed = dict[JobFiles, bool](), defaultdict[str, dict[JobFiles, str]](dict)
    for files in wanted:
        needed = files.run, files.is_final
        if files.origin:
            header = outputs.intact_header(files.job_id, files.origin, files.name)
            is_own = (
                files.origin == settings.node_name and output_records.load_paths(spool_dir, files.job_id) is not None
            )
            found[files] = is_own or (header is not None and (header.run, header.is_final) >= needed)
            continue
        head, (name, _, rank) = store.intact_head(files.name), files.name.rpartition(".")
        found[files] = bool(
            head and head.updated_s and (head.labels["run"], bool(head.labels.get("is_final"))) >= needed
        )
        copy, record = ledger.load_copy(spool_dir, name), job_directory.load_record(spool_dir, name)
        is_believed = isinstance(copy, DirectoryCopy) and copy.stage is not Stage.DOUBTED and str(copy.rank) == rank
        if is_believed and copy and record and not found[files] and (copy.run, copy.ending is not None) >= needed:
            unconfirmed[json.dumps({key: record[key] for key in ("uid", "gid", "gids")})][files] = record["path"]
    for identity, paths in unconfirmed.items():  # The home directories may be on another disk than the spool.
        request = json.loads(identity) | {"do": "exist"}
        error_number, reply = request_file_op(request, system, json.dumps([*paths.values()]).encode())
        found |= zip(paths, [False] * len(paths) if error_number else json.loads(reply), strict=True)
    return [found[files] for files in wanted]

"""The parts of a `--from --now` whose job had not ended. Each is a pin (`flurm.node.copies.pins`).

The first node to ask creates them, with that of rank 0 last. Later nodes and runs find that one, and create no other.
"""

import contextlib
import posixpath
import time
from collections.abc import Callable
from itertools import chain
from pathlib import Path

from msgspec.structs import replace

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.cp.job_directories import JobDirectory
from flurm.client.cp.job_source import JobSource, locate_in
from flurm.client.cp.node_files import NodeFiles, NodeOffError, NoDirectoryError
from flurm.client.cp.places import CopySource, Located, Place, exchange_with, open_copy
from flurm.client.cp.whole_saves import choose_instant, judge_listing
from flurm.client.errors import CommandError
from flurm.client.output.copy_source import describe_age
from flurm.jobdir.node_part import Part, UnreachableError, list_stored_originals
from flurm.slurm.launch.sections import PinSection
from flurm.trees import holders
from flurm.trees.blobs import digest_of
from flurm.trees.calls import direct
from flurm.trees.listing import is_within
from flurm.trees.live import LiveTree
from flurm.trees.messages import GetHead
from flurm.trees.source import Selection
from flurm.trees.stored import StoredTree
from flurm.util.terminal_text import sanitize_text
from protocol.job_copies import MAX_NOTICE_CHARS, PinFiles
from protocol.job_directory import OWN_NAMES
from protocol.job_inputs import JobPath
from protocol.messages import JobInfo

POLL_S = 0.2


class PinnedPart(Part):
    """One path of a job as it was at one instant on one node."""

    def __init__(self, source: JobPath, place: Place, wanted: Selection, holder: str, name: str) -> None:
        """Open the pin with a name. Raises CopyError."""
        call = direct(exchange_with(place.nodes, holder, name))
        head, self._name = call(GetHead()), wanted.pattern
        # A pin of a directory has only the path, after any links. One of a copy has everything.
        top = head.labels.get("top")
        self._stored = StoredTree(call, head.pages, "/" if top else place.root, OWN_NAMES)
        selection, origin = Selection("", top) if top else wanted, place.node if top else f"the copy on {holder}"
        dropped = head.labels.get("dropped", [])
        if top:
            path = locate_in(place.root, wanted, wanted.pattern)
            dropped = [
                posixpath.join(top, each.removeprefix(path).lstrip("/")).rstrip("/")
                for each in dropped
                if is_within(each, path)
            ]
        unfinished = judge_listing(self._stored)
        files = JobSource(CopySource(place, self._stored), self._stored.root, [*dropped, *unfinished.cut])
        notices = [
            f"these are the files of {origin} as they were {describe_age(head.made_s)}",
            head.labels.get("notice", ""),
            f"{', '.join(unfinished.cut)} was still being saved, and is left out" if unfinished.cut else "",
        ]
        notice = sanitize_text("; ".join(filter(None, notices)))
        super().__init__(source, Located(place, files, files.find(selection), notice=notice), selection)

    def fetch(self, staging: Path, notify: Callable[[str], None]) -> Path:
        """Create `staging`, and return where the files are in it, if any."""
        with contextlib.suppress(FileNotFoundError):
            super().fetch(staging, notify).rename(staging / self._name)
        return staging / self._name

    def list_originals(self, fetched: Path) -> set[str]:
        """Return the files in the result of `fetch` that are as the job received them, relative to its parent."""
        paths = list_stored_originals(self._stored, self._selection)
        return {self._name + path.removeprefix(self._selection.pattern) for path in paths}


class Pins:
    """The pins of one source. Methods raise CommandError, CopyError or RpcError."""

    def __init__(self, source: JobPath, job: JobInfo, section: PinSection, controller: ControllerClient) -> None:
        """Prepare to look on the nodes of all of the job's runs."""
        self._source, self._job, self._section, self._controller = source, job, section, controller
        directory = JobDirectory(job, controller, None)
        self._selection, self._places = directory.select(source.path), dict[int, list[Place]]()
        for place in directory.places:
            self._places.setdefault(place.rank, []).append(place)

    def list_parts(self, own_node: str) -> list[Part]:
        """Return the parts by rank."""
        ranks, is_first = sorted(self._places), own_node == self._section["first_node"]
        if first := self._find(0, is_first):
            return [first, *filter(None, (self._find(rank, False) for rank in ranks[1:]))]
        others = [self._find(rank, is_first) or self._make(self._places[rank][0]) for rank in ranks[1:]]
        if (first := self._make(self._places[0][0])) is None:
            raise UnreachableError(f"--from {self._source}: {self._places[0][0].node} does not have the job's files")
        return [first, *filter(None, others)]

    def _find(self, rank: int, is_first: bool) -> Part | None:
        """Return an existing pin. Unless this `is_first` to ask, a node that is off may have it."""
        places, missing = self._places[rank], None
        stores = ((place, holder) for place in places for holder in place.list_holders())
        for place, node in chain(((place, place.node) for place in places), stores):
            try:
                if part := self._ask(node, place, self._request(place)):
                    return part
            except NodeOffError as error:
                missing = error
        if missing and not is_first:
            raise UnreachableError(f"--from {self._source}: the instant that this job has taken may be on {missing}")
        return None

    def _make(self, place: Place) -> Part | None:
        request, off = self._request(place), None
        path = posixpath.join(self._selection.directory, self._selection.pattern)
        run = 0 if place.rank or jobs.is_pending(self._job) else self._job.restart_cnt
        try:
            if not (cut := self._find_cut(place)) or not cut.copy:
                request = _with_choice(request, cut)
                from_node = replace(request, directory_name=place.name, rank=place.rank, run=run, path=path)
                if part := self._ask(place.node, place, from_node):
                    return part
        except NodeOffError as error:
            cut, off = None, error
        if chosen := cut if cut and cut.copy else self._choose_copy(place):
            assert chosen.copy is not None
            digest = holders.digest_of(chosen.copy.head.latest_pages)
            from_copy = replace(_with_choice(request, chosen), copy_name=place.copy_name, generation=digest)
            return self._ask(chosen.copy.holder, place, from_copy)
        if off:
            raise UnreachableError(f"--from {self._source}: the files are only on {off}")
        return None

    def _find_cut(self, place: Place) -> Located | None:
        """Return the whole instant of a directory whose run has ended in a save, or None for any other."""
        source = JobSource(LiveTree(place.call), place.root)
        with contextlib.suppress(NoDirectoryError):
            found = source.find(self._selection)
            if found.verdict.cut or (found.is_in_use and jobs.is_finished(self._job)):
                return choose_instant(Located(place, source, found), self._selection)
        return None

    def _choose_copy(self, place: Place) -> Located | None:
        copies = (open_copy(place, copy, self._selection) for copy in place.find_copies() if copy.head.latest_pages)
        return next((choose_instant(located, self._selection) for located in copies), None)

    def _request(self, place: Place) -> PinFiles:
        key = repr((self._section["job_id"], self._section["token"], self._source.job, self._source.path, place.rank))
        return PinFiles(digest_of(key.encode()), self._section["job_id"])

    def _ask(self, node: str, place: Place, request: PinFiles) -> Part | None:
        files = NodeFiles(self._controller, node)
        while (reply := files.ask(request)).is_pending:
            time.sleep(POLL_S)
        if reply.error:
            raise CommandError(sanitize_text(f"--from {self._source}: {node}: {reply.error}"))
        return PinnedPart(self._source, place, self._selection, node, reply.name) if reply.name else None


def _with_choice(request: PinFiles, chosen: Located | None) -> PinFiles:
    """Return a request whose pin remembers what a verdict has changed, for all who read it."""
    if chosen is None:
        return request
    return replace(request, dropped=[*chosen.source.dropped], notice=chosen.notice[:MAX_NOTICE_CHARS])

"""The part of the unpacker that gives a later run of a job the newest files of its directory.

A directory belongs to a rank of the job. If this node's is the newest of its rank, it stays. Otherwise it is moved into
`EARLIER_NAME`, so that no file of an older run is mistaken for a newer one or lost, and the copy is restored.

A run may have been cut in a save, or its node may have failed before its last files were on disk. The next run then
gets the copy on the same node too, unless that has the same files or has fallen far behind.
"""

import errno
import os
import posixpath
import time
from collections.abc import Callable, Collection, Iterable
from functools import cache
from pathlib import Path
from typing import NamedTuple

from flurm.client.connection import ControllerClient
from flurm.client.cp.places import ClientNodes, exchange_with
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.client.output.copy_source import describe_age
from flurm.trees import listing
from flurm.trees.blobs import DAMAGED
from flurm.trees.calls import Call, CopyError, direct
from flurm.trees.listing import OMITTED, ORIGINAL, Entry
from flurm.trees.live import is_venv_link
from flurm.trees.messages import GetHead
from flurm.trees.restoring import restore_tree
from flurm.trees.stored import StoredTree
from flurm.trees.walking import Tree
from flurm.unpacking import watch_records
from flurm.unpacking.filling import record_originals
from flurm.util.disk_space import room_for
from flurm.util.terminal_text import sanitize_text
from protocol import job_directory as names
from protocol.job_copies import BEHIND, DirectoryPlace, GetJobCopies, JobCopies, directory_copy_name

CONTROLLER_TIMEOUT_S, HOLDER_TIMEOUT_S, RETRY_DELAY_S = 600.0, 60.0, 1.0
MAX_NAMED = 5
_TRANSIENT = (errno.EHOSTUNREACH, errno.EAGAIN, DAMAGED)
"""The directory's node repairs a damaged copy within seconds, if it is up."""


class Place(NamedTuple):
    """The part that this node plays in a job."""

    job_id: int
    node: str
    rank: int
    outputs: Collection[str] = ()
    """The absolute paths of the job's output, which each node keeps for the runs that it had."""


def is_newest(copies: JobCopies, place: Place, marker: bytes) -> bool:
    """Return whether the directory on this node, which has this marker, has the newest files of its rank."""
    if (newest := _find_rank(copies, place)) is None or newest.is_shared:
        return marker != names.RESTORING
    if (run := names.run_in_marker(marker)) is None:  # The job may have deleted or overwritten the marker.
        return newest.node == place.node and marker not in (names.UNPACKING, names.RESTORING)
    nodes = copies.nodes_of_runs.get(run)
    if nodes is None:
        return run >= newest.run and newest.node == place.node
    # If that run did not use this node, the directory is on shared storage.
    return run >= newest.run and (place.node not in nodes or nodes.index(place.node) == place.rank)


def _find_rank(copies: JobCopies, place: Place) -> DirectoryPlace | None:
    return next((item for item in copies.directories if item.rank == place.rank), None)


class Restorer:
    """The restore of one directory. Methods raise CommandError or OSError."""

    def __init__(self, controller: ControllerClient, place: Place, directory: Path) -> None:
        """Ask the controller where the job's files are."""
        self._controller, self._place, self._directory = controller, place, directory
        self._has_begun = False
        self._aside: Path | None = None
        self._watched = watch_records.read(directory, awaits_verdict=True)
        self._cut = ""
        """The file in whose save the last run on this node has ended."""
        self._copies = self._ask_controller()

    def is_needed(self, marker: bytes) -> bool:
        """Return whether the directory, which has this marker, is new, not the newest, or possibly torn."""
        if not (is_newest(self._copies, self._place, marker) and (marker or self._list_files())):
            return True
        run, watched, newest = names.run_in_marker(marker), self._watched, _find_rank(self._copies, self._place)
        self._cut = watched.cut if watched and run in (watched.run, None) else ""
        if newest is None or run not in (newest.run, None):
            return False
        has_restarted = watched is not None and watched.boot != watch_records.identify_boot()
        if not (self._cut or has_restarted or newest.run in self._copies.lost_runs):
            return False
        if newest.is_shared or newest.problem.startswith(BEHIND) or not newest.holder:
            return False
        try:
            return _retry(lambda: self._differs_from(self._call_holder(newest)), HOLDER_TIMEOUT_S)
        except CopyError:  # The node's own files are then the best that there are.
            return False

    def describe_torn_file(self) -> str:
        """Return the notice for a directory that stays although its last run was cut in a save, or ""."""
        text = f"the last run ended while it was saving {sanitize_text(self._cut)}, which may be incomplete"
        return f"{text}; there is no recent copy to return to" if self._cut else ""

    def record_filled(self, run: int) -> None:
        """Record beside the directory that it has the newest files for this run."""
        watch_records.begin(self._directory, run)

    def _differs_from(self, call: Call) -> bool:
        if not (head := call(GetHead())).pages:
            return False
        copied = list(StoredTree(call, head.pages).entries())
        left_out = {*self._left_out(head), *(entry.path for entry in copied if entry.kind == OMITTED and entry.target)}
        tree = Tree(str(self._directory), refusals=dict.fromkeys(names.CACHE_NAMES, (listing.SKIPPED, "")))
        tree = tree._replace(is_left_out=lambda path: path in left_out or is_venv_link(tree, path))
        found = (entry for entry in tree.walk() if entry.kind != listing.SKIPPED)
        return any(
            _may_be_torn(*pair) for pair in listing.pair_up(found, copied) if not (pair[1] and pair[1].path in left_out)
        )

    def set_aside(self, marker: bytes) -> str:
        """Move an earlier run's files out of the way, and return the notice about that, if there are any."""
        if not (found := self._list_files()):
            return ""
        run = names.run_in_marker(marker)
        earlier = self._directory / names.EARLIER_NAME / ("partial" if run is None else f"run-{run + 1}")
        target, number = earlier, 1
        while target.exists():
            target = Path(f"{earlier}.{(number := number + 1)}")
        target.mkdir(0o700, parents=True)
        for name in found:
            (self._directory / name).rename(target / name)
        self._aside = target
        self._bring_back(self._own_outputs())
        cause = f", which ended while it was saving {sanitize_text(self._cut)}," if self._cut else ""
        return "" if run is None else f"; the files of run {run + 1} on this node{cause} are in {target}"

    def _bring_back(self, paths: Iterable[str]) -> None:
        for path in paths:
            if self._aside and os.path.lexists(self._aside / path):
                (self._directory / path).parent.mkdir(parents=True, exist_ok=True)
                (self._aside / path).rename(self._directory / path)

    def restore(self, fill: Callable[[], None]) -> str:
        """Restore the copy, and return the notice for the job's output. `fill` writes the snapshot and the inputs."""
        notice = self._restore(fill_once := cache(fill))
        if not self._has_begun:
            fill_once()
        return notice

    def _restore(self, fill: Callable[[], None]) -> str:
        newest, node = self._wait_for_last_copy(), self._place.node
        afresh = f"this run starts from the snapshot on {node}"
        if newest is None and not self._copies.nodes_of_runs:  # The earlier runs found no room.
            return ""
        if newest is None or newest.is_shared:
            return f"{afresh}, because the directory of the earlier runs has no copy"
        lost = f"the directory of run {newest.run + 1} on {newest.node}"
        if not newest.holder or (newest.is_given_up and not newest.is_holder_up):
            if newest.is_given_up or newest.node == node:
                return f"{afresh}, because no copy of {lost} can be reached"
            raise CommandError(f"{lost} has no copy")
        call = self._call_holder(newest)
        try:
            head, omitted = _retry(lambda: self._restore_from(call, fill), HOLDER_TIMEOUT_S)
        except CopyError as error:
            if error.number == errno.ENOENT and newest.is_given_up and not self._has_begun:
                return f"{afresh}, because {newest.holder} no longer has the copy of {lost}"
            advice = f"to start afresh, submit the job again with `flurm retry {self._place.job_id}`"
            raise CommandError(f"cannot restore {lost} from {newest.holder}: {error}; {advice}") from None
        if not head.pages:
            return f"{afresh}, because {lost} was lost before any file was copied"
        notice = (
            f"restored the job's directory on {node} from the copy on {newest.holder}, made {describe_age(head.made_s)}"
        )
        lacking = [entry for entry in omitted if entry.target != names.CACHE_REASON][:MAX_NAMED]
        return notice + "".join(sanitize_text(f"; the copy lacks {each.path}: {each.target}") for each in lacking)

    def _restore_from(self, call: Call, fill: Callable[[], None]) -> tuple[listing.Head, list[Entry]]:
        """Restore the current generation. Return its head, and the entries that it omits for a reason."""
        if not (head := call(GetHead())).generation:
            raise CopyError(errno.ENOENT, "there is no such copy")
        if not head.pages:
            return head, []
        is_repeated, self._has_begun, source = self._has_begun, True, StoredTree(call, head.pages)
        try:
            omitted, originals, size = list[Entry](), list[str](), 0
            for entry in source.entries():
                omitted += [entry] if entry.kind == OMITTED else []
                originals += [entry.path] if entry.is_marked(ORIGINAL) else []
                size += 0 if entry.is_marked(listing.SPARSE) else entry.size
            if is_partial := any(not entry.target for entry in omitted):  # Release 0.4.0 has made the copy.
                fill()
            left_out = self._left_out(head) - {names.MANIFEST_NAME}
            with room_for(str(self._directory), 0 if is_repeated else head.size if is_partial else size):
                restore_tree(source, str(self._directory), left_out=left_out)
        except CopyError as error:
            if error.number == errno.ENOENT:  # The earlier run's node has just sent its last generation.
                raise CopyError(errno.EAGAIN, str(error)) from None
            raise
        if not is_partial:
            record_originals(str(self._directory), originals)
        omitted = [entry for entry in omitted if entry.target]
        self._bring_back(entry.path for entry in omitted)
        return head, omitted

    def _ask_controller(self) -> JobCopies:
        return _retry(lambda: ask(self._controller.request, GetJobCopies(self._place.job_id)), CONTROLLER_TIMEOUT_S)

    def _wait_for_last_copy(self) -> DirectoryPlace | None:
        """Return the newest directory. After a short run, the controller may learn of it only now."""
        deadline_s = time.monotonic() + HOLDER_TIMEOUT_S
        while (newest := _find_rank(self._copies, self._place)) and time.monotonic() < deadline_s:
            if newest.node == self._place.node or not newest.is_being_copied:
                break
            time.sleep(RETRY_DELAY_S)
            self._copies = self._ask_controller()
        return newest

    def _call_holder(self, newest: DirectoryPlace) -> Call:
        name = directory_copy_name(self._directory.name, self._place.rank)
        return direct(exchange_with(ClientNodes(self._controller), newest.holder, name))

    def _left_out(self, head: listing.Head) -> set[str]:
        return {*names.OWN_NAMES, *self._own_outputs(), *head.labels.get("outputs", ())}

    def _list_files(self) -> list[str]:
        return [name for name in os.listdir(self._directory) if name not in names.OWN_NAMES]  # noqa: PTH208

    def _own_outputs(self) -> list[str]:
        relative = (posixpath.relpath(path, self._directory) for path in self._place.outputs)
        return [path for path in relative if not path.startswith("..")]


def _may_be_torn(found: listing.Entry | None, copied: listing.Entry | None) -> bool:
    """Return whether a file was written or deleted after the copy was made, or has not reached the disk."""
    if found is None or copied is None:
        return any(entry and entry.kind != listing.DIRECTORY for entry in (found, copied))
    return found.kind == listing.FILE and (found.size, found.mtime_ns) != (copied.size, copied.mtime_ns)


def _retry[T](work: Callable[[], T], timeout_s: float) -> T:
    deadline_s = None
    while True:
        try:
            return work()
        except (RpcError, CopyError) as error:
            deadline_s = deadline_s or time.monotonic() + timeout_s
            is_transient = error.is_transient if isinstance(error, RpcError) else error.number in _TRANSIENT
            if not is_transient or time.monotonic() > deadline_s:
                raise
        time.sleep(RETRY_DELAY_S)

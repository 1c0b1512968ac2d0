"""The part of the unpacker that gives a later run of a job the files that `newest_files` has chosen.

What differs from them is set aside (`flurm.unpacking.earlier_files`), so that no file of an older run is mistaken for a
newer one or lost. Only the rest is fetched. The marker says RESTORING meanwhile, and any step can be repeated.
"""

import errno
import gc
import os
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

from flurm.client.connection import ControllerClient
from flurm.client.cp import whole_saves
from flurm.client.cp.places import Located
from flurm.client.errors import CommandError
from flurm.client.output.copy_source import describe_age
from flurm.jobdir.live_directory import LiveDirectory
from flurm.jobdir.newest_files import HOLDER_TIMEOUT_S, RETRY_DELAY_S, Position, Search
from flurm.trees.blobs import DAMAGED
from flurm.trees.calls import CopyError
from flurm.trees.listing import OMITTED, ORIGINAL, Entry, Piece
from flurm.trees.removing import remove_path
from flurm.trees.restoring import Restorable, Restore
from flurm.trees.stored import StoredTree
from flurm.trees.walking import Tree, is_venv_link
from flurm.unpacking import verdict_records
from flurm.unpacking.earlier_files import SetAside
from flurm.unpacking.filling import record_originals
from flurm.util.disk_space import MIN_FREE_BYTES, NoRoomError, free_bytes, room_for
from flurm.util.terminal_text import sanitize_text
from protocol import job_directory as names

MAX_NAMED = 5
_TRANSIENT = (errno.EHOSTUNREACH, errno.EAGAIN, errno.ENOENT, DAMAGED)
"""A directory's node repairs a damaged copy within seconds, and its last generation may replace the one being read."""


class Filling(NamedTuple):
    """The unpacker's callbacks for the steps of a restore."""

    begin: Callable[[], None]
    """Marks the directory as unfinished."""
    fill: Callable[[], None]
    """Writes the snapshot and the inputs."""
    keep: Callable[[], None]
    """Completes the directory that this node has, as for a job without copies."""
    write_manifest: Callable[[], None]
    """Writes the manifest, which only a copy brings along."""


def keep_uncopied(directory: Path, run: int | None) -> str:
    """Apply the verdict to a directory that has no copies, and return the notice for the job's output."""
    if not (verdict := verdict_records.read_verdict(directory)).cut:
        return ""
    if not verdict.is_new:
        return whole_saves.describe_irreplaceable(verdict)
    return whole_saves.describe_dropped(verdict) + _take_out(directory, verdict.cut, run)


class Restorer:
    """The preparation of one directory for a later run. Methods raise CommandError, OSError or RpcError."""

    def __init__(self, controller: ControllerClient, position: Position, directory: Path, marker: bytes) -> None:
        """Prepare for a directory whose marker says this."""
        self._position, self._directory, self._marker = position, directory, marker
        self._search = Search(controller, position, directory, marker)
        self._kept = {*names.OWN_NAMES, *position.list_outputs_in(directory)}
        self._aside: SetAside | None = None
        self._aside_path = ""

    def prepare(self, filling: Filling) -> str:
        """Give the directory the newest whole files, and return the notice for the job's output."""
        has_own_files = not self._kept.issuperset(os.listdir(self._directory))  # noqa: PTH208
        try:
            choice = self._search.choose(has_files=bool(self._marker) or has_own_files)
        except CopyError as error:
            raise CommandError(f"cannot read the job's copy: {error}; {self._search.advise()}") from None
        if choice and self._search.is_own(choice):
            filling.keep()
            return choice.notice + _take_out(self._directory, choice.source.dropped, self._search.own_run)
        # After a restore that was interrupted while it wrote, whatever differs has come from a copy.
        was_writing = self._marker == names.RESTORING and not SetAside.is_unfinished(self._directory)
        if has_own_files and not was_writing:
            self._aside = SetAside(self._directory, self._search.own_run)
        filling.begin()
        if choice is None:
            self._start_afresh(filling)
            return self._search.explain_fresh_start() + _describe_aside(self._directory, self._aside_path)
        return self._keep_restoring(choice, filling) + _describe_aside(self._directory, self._aside_path)

    def _start_afresh(self, filling: Filling) -> None:
        self._clear(Restore(_Empty(), str(self._directory), self._kept))
        filling.fill()

    def _keep_restoring(self, choice: Located, filling: Filling) -> str:
        """Restore some files, or others that are as new if those cannot be read. Return the notice."""
        deadline_s, start_afresh = None, cache(lambda: self._start_afresh(filling))
        while True:
            try:
                return self._restore(choice, start_afresh, filling.write_manifest)
            except CopyError as error:
                deadline_s = deadline_s or time.monotonic() + HOLDER_TIMEOUT_S
                if error.number not in _TRANSIENT or time.monotonic() > deadline_s:
                    text = f"cannot restore the job's directory from {_describe(choice)}: {error}"
                    raise CommandError(f"{text}; {self._search.advise()}") from None
            gc.collect()  # The error of a thread refers to itself, and to all blobs that were being fetched.
            time.sleep(RETRY_DELAY_S)
            choice = self._search.choose_again(choice)

    def _restore(self, choice: Located, start_afresh: Callable[[], None], write_manifest: Callable[[], None]) -> str:
        source, root = _open_restorable(choice), str(self._directory)
        omitted, originals = list[Entry](), list[str]()
        for entry in source.entries():
            omitted += [entry] if entry.kind == OMITTED else []
            originals += [entry.path] if entry.is_marked(ORIGINAL) else []
        if lacks_originals := any(not entry.target for entry in omitted):  # Release 0.4.0 has made the copy.
            start_afresh()
        left_out = {*self._kept, *_list_outputs(choice)} - {names.MANIFEST_NAME, names.INHERITED_NAME}
        restore = Restore(source, root, left_out, is_doubted=self._search.is_doubted)
        try:
            with room_for(root, self._clear(restore)):
                restore.write()
        except NoRoomError:  # The next attempt needs no room for the whole files, and the rest must not take any.
            needed_bytes = restore.clear() + MIN_FREE_BYTES
            raise NoRoomError(root, free_bytes(root), needed_bytes) from None
        restore.protect()
        if choice.copy is None:
            write_manifest()
        if not lacks_originals:
            record_originals(root, originals)
        lacking = [entry for entry in omitted if entry.target not in ("", names.CACHE_REASON)][:MAX_NAMED]
        notes = [choice.notice, *(sanitize_text(f"the copy lacks {each.path}: {each.target}") for each in lacking)]
        restored = f"restored the job's directory on {self._position.node} from {_describe(choice)}"
        return "; ".join(filter(None, [restored, *notes]))

    def _clear(self, restore: Restore) -> int:
        missing_bytes = restore.clear(self._displace)
        if self._aside:
            self._aside_path, self._aside = self._aside.finish(), None
        return missing_bytes

    def _displace(self, path: str) -> None:
        is_flurms = path in names.OWN_NAMES or is_venv_link(Tree(str(self._directory)), path)
        if self._aside and not is_flurms:
            self._aside.move(path)
        else:
            remove_path(self._directory / path)


class _Empty:
    """The `Restorable` without files."""

    def entries(self) -> Iterator[Entry]:
        return iter(())

    def read_entries(self, entries: Iterable[Entry]) -> Iterator[Piece]:
        return iter(())


def _open_restorable(choice: Located) -> Restorable:
    if copy := choice.copy:
        return StoredTree(copy.call, copy.head.latest_pages, dropped=choice.source.dropped)
    return LiveDirectory(choice.source)


def _list_outputs(choice: Located) -> list[str]:
    """Return the output files of another node, which stay with the runs that wrote them."""
    copies = [choice.copy] if choice.copy else choice.place.find_copies()
    return [path for copy in copies for path in copy.head.labels.get("outputs", ())]


def _take_out(directory: Path, paths: Collection[str], run: int | None) -> str:
    """Set some files aside, and return the clause that says where they are."""
    if not paths:
        return ""
    aside = SetAside(directory, run)
    for path in paths:
        if os.path.lexists(directory / path):  # An earlier attempt may have moved it.
            aside.move(path)
    return _describe_aside(directory, aside.finish())


def _describe(choice: Located) -> str:
    if copy := choice.copy:
        return f"the copy on {copy.holder}, made {describe_age(copy.head.updated_s)}"
    return f"its directory on {choice.place.node}"


def _describe_aside(directory: Path, path: str) -> str:
    job = names.job_of_directory(directory.name)
    return f"; `flurm cp {job}:{path} .` fetches the files that were set aside" if path else ""

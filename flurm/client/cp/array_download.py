"""Reads the files of many array tasks ahead (`flurm.client.read_ahead`), from their nodes or else from copies."""

import contextlib
import posixpath
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.copies import FoundCopy, find_directory_copies, list_places
from flurm.client.cp.copy_end import CopyEnd
from flurm.client.cp.job_directories import JobDirectory
from flurm.client.cp.transfer import Source, find_request, read_file_request, read_request
from flurm.client.errors import CommandError
from flurm.client.read_ahead import NodeRequest, ReadAhead
from flurm.util.file_copy import pages, writing
from flurm.util.file_copy.operations import encode
from flurm.util.tree_copy.blobs import get_request
from flurm.util.tree_copy.calls import CopyError
from protocol.extensions import StoredCopy, encode_request
from protocol.job_copies import directory_copy_name
from protocol.job_directory import MARKER_NAME
from protocol.messages import ForwardData, JobInfo

MAX_BLOBS_PER_TASK = 4


class Wanted(NamedTuple):
    """The sources to read from the copy of the directory `root`, whose node is off."""

    node: str
    root: str
    sources: Sequence[Source]

    @property
    def copy_name(self) -> str:
        """The name of the copy on its holders."""
        return directory_copy_name(posixpath.basename(self.root), 0)


class _Download(NamedTuple):
    directory: JobDirectory
    source: Source
    destination: Path
    is_repeated: bool
    """Whether the destination exists, so that the snapshot is needed to tell the user's edits."""


def task_destination(destination: str, job: JobInfo) -> str:
    """Return the local directory for one task of an array."""
    return f"{destination}/{jobs.format_job_id(job)}"


def prepare_downloads(
    tasks: Sequence[JobInfo], text: str, destination: str, controller: ControllerClient, node: str | None
) -> Iterator[JobDirectory | None]:
    """Yield the directory of each task with the path `text` read ahead, or None if the task has no such path."""
    ahead = ReadAhead(controller)
    for window in ahead.windows(tasks):
        downloads = {}
        for index, job in enumerate(window):
            with contextlib.suppress(CommandError):
                directory, local = JobDirectory(job, controller, node, ahead), Path(task_destination(destination, job))
                downloads[index] = _Download(directory, directory.source_of(text), local, local.is_dir())
        _fetch_from_nodes(ahead, list(downloads.values()))
        fetch_from_copies(ahead, [wanted for item in downloads.values() if (wanted := _wanted_of(ahead, item))])
        yield from (downloads[index].directory if index in downloads else None for index in range(len(window)))


def fetch_from_copies(ahead: ReadAhead, wanted: Sequence[Wanted]) -> None:
    """Read ahead the heads of copies, then the listings of the newest ones, and then the blobs with the sources."""
    head = encode({"do": "head"})
    ahead.fetch(
        (place, StoredCopy(item.copy_name, head))
        for item in wanted
        for place in list_places(ahead.holders(item.node), item.node)
    )
    found = [
        (item, copy)
        for item in wanted
        for copy in find_directory_copies(ahead.controller, item.node, posixpath.basename(item.root), 0, ahead)[:1]
    ]
    ahead.fetch(request for item, copy in found for request in _get(item, copy, copy.head.latest_pages))
    ahead.fetch(request for item, copy in found for request in _get(item, copy, _list_blobs(ahead, item, copy)))


def _fetch_from_nodes(ahead: ReadAhead, downloads: Sequence[_Download]) -> None:
    with contextlib.ExitStack() as marks:
        # A node that shares a destination's file system must find it marked, as during the copy itself.
        for item in downloads:
            with contextlib.suppress(OSError):
                if item.is_repeated:
                    marked = writing.prepare(item.destination, item.directory.marker, is_directory=True)
                    marks.callback(writing.finish, marked, ())
        ahead.fetch(request for item in downloads for request in _list_requests(item))


def _list_requests(item: _Download) -> Iterator[tuple[str, NodeRequest]]:
    directory, source, first = item.directory, item.source, item.directory.ends[0]
    yield from ((end.node, end.to_request(find_request(source))) for end in directory.ends)
    name = pages.CONTENTS if source.is_contents else ""
    yield first.node, first.to_request(read_request(source, directory.marker, name, []))
    if item.is_repeated and directory.has_snapshot:
        yield first.node, first.to_request(read_file_request(MARKER_NAME, []))


def _wanted_of(ahead: ReadAhead, item: _Download) -> Wanted | None:
    directory, sources = item.directory, [item.source]
    if item.is_repeated:
        sources.append(Source("", MARKER_NAME))
    node = directory.ends[0].node
    return Wanted(node, directory.root, sources) if directory.has_snapshot and ahead.is_off(node) else None


def _get(item: Wanted, copy: FoundCopy, blobs: Iterable[str]) -> list[tuple[str, StoredCopy]]:
    names = list(dict.fromkeys(blobs))[:MAX_BLOBS_PER_TASK]
    return [(copy.holder, StoredCopy(item.copy_name, encode(get_request(name)))) for name in names]


def _list_blobs(ahead: ReadAhead, item: Wanted, copy: FoundCopy) -> list[str]:
    """Return the blobs that hold the sources, if the copy's whole listing has been read ahead."""
    replies = [ahead.answer(node, encode_request(get)) for node, get in _get(item, copy, copy.head.latest_pages)]
    if sum(isinstance(reply, ForwardData) for reply in replies) < len(copy.head.latest_pages):
        return []
    end = CopyEnd(item.node, copy, item.root, lambda _: None)
    try:
        return [name for source in item.sources for name in end.list_blobs(source.directory, source.pattern)]
    except CopyError:  # The download reports it.
        return []

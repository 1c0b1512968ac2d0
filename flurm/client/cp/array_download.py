"""Reads the files of many array tasks ahead (`flurm.client.read_ahead`), from their nodes or else from copies."""

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.cp.job_directories import JobDirectory
from flurm.client.cp.places import ClientNodes, FoundCopy, Place
from flurm.client.errors import CommandError
from flurm.client.read_ahead import NodeRequest, ReadAhead
from flurm.trees.calls import CopyError
from flurm.trees.destination import Destination
from flurm.trees.live import LiveTree
from flurm.trees.messages import Find, Get, GetHead, encode
from flurm.trees.source import Selection
from flurm.trees.stored import StoredTree
from flurm.trees.walking import TEMP_PREFIX
from protocol.extensions import StoredCopy, encode_request
from protocol.job_directory import MARKER_NAME
from protocol.messages import ForwardData, JobInfo

MAX_BLOBS_PER_TASK = 4
_MARKER = Selection.of_file(MARKER_NAME)


class _Download(NamedTuple):
    directory: JobDirectory
    selection: Selection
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
                downloads[index] = _Download(directory, directory.select(text), local, local.is_dir())
        _fetch_from_nodes(ahead, list(downloads.values()))
        wanted = [(item.directory.places[0], [item.selection, _MARKER]) for item in downloads.values()]
        _fetch_from_copies(ahead, [pair for pair in wanted if pair[0].name and ahead.is_off(pair[0].node)])
        yield from (downloads[index].directory if index in downloads else None for index in range(len(window)))


def prepare_places(places: Sequence[Place], selection: Selection, controller: ControllerClient) -> Iterator[Place]:
    """Yield directories that their nodes do not provide, each with a selection read ahead from its copy."""
    ahead = ReadAhead(controller)
    nodes, find = ClientNodes(controller, ahead), encode(Find(selection.directory, selection.pattern))
    for window in ahead.windows([place._replace(nodes=nodes) for place in places]):
        ahead.fetch((place.node, place.to_request(find)) for place in window)
        _fetch_from_copies(ahead, [(place, [selection]) for place in window])
        yield from window


def _fetch_from_copies(ahead: ReadAhead, wanted: Sequence[tuple[Place, Sequence[Selection]]]) -> None:
    """Read ahead the heads of copies, then the listings of the newest ones, and then the blobs of the selections."""
    head = encode(GetHead())
    ahead.fetch((holder, StoredCopy(place.copy_name, head)) for place, _ in wanted for holder in place.list_holders())
    found = [(place, selections, copy) for place, selections in wanted for copy in place.find_copies()[:1]]
    ahead.fetch(request for place, _, copy in found for request in _get(place, copy, copy.head.latest_pages))
    ahead.fetch(request for item in found for request in _get(item[0], item[2], _list_blobs(ahead, *item)))


def _fetch_from_nodes(ahead: ReadAhead, downloads: Sequence[_Download]) -> None:
    with contextlib.ExitStack() as marks:
        # A node that shares a destination's file system must find it marked, as during the copy itself.
        for item in downloads:
            with contextlib.suppress(OSError):
                if item.is_repeated:
                    marks.callback(
                        Destination.prepare(item.destination, item.directory.marker, is_directory=True).finish, ()
                    )
        ahead.fetch(request for item in downloads for request in _list_requests(item))


def _list_requests(item: _Download) -> Iterator[tuple[str, NodeRequest]]:
    find, first = encode(Find(item.selection.directory, item.selection.pattern)), item.directory.places[0]
    yield from ((place.node, place.to_request(find)) for place in item.directory.places)
    request_page = LiveTree(first.call).request_page
    yield first.node, first.to_request(encode(request_page(item.selection, item.directory.marker, "", [])))
    if item.is_repeated and first.name:
        yield first.node, first.to_request(encode(request_page(_MARKER, TEMP_PREFIX, "", [])))


def _get(place: Place, copy: FoundCopy, blobs: Iterable[str]) -> list[tuple[str, StoredCopy]]:
    names = list(dict.fromkeys(blobs))[:MAX_BLOBS_PER_TASK]
    return [(copy.holder, StoredCopy(place.copy_name, encode(Get(name, is_checked=True)))) for name in names]


def _list_blobs(ahead: ReadAhead, place: Place, selections: Sequence[Selection], copy: FoundCopy) -> list[str]:
    """Return the blobs that hold the selections, if the copy's whole listing has been read ahead."""
    replies = [ahead.answer(node, encode_request(get)) for node, get in _get(place, copy, copy.head.latest_pages)]
    if sum(isinstance(reply, ForwardData) for reply in replies) < len(copy.head.latest_pages):
        return []
    stored = StoredTree(copy.call, copy.head.latest_pages, place.root)
    try:
        return [name for selection in selections for entry in stored.select(selection) for name in entry.blob_names()]
    except CopyError:  # The download reports it.
        return []

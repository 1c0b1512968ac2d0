"""The names, sizes and times of a job's files, from its node or else from its copy."""

import posixpath
import re
from collections.abc import Callable, Iterator
from itertools import islice

from msgspec.structs import replace

from flurm.client.connection import ControllerClient
from flurm.client.cp.job_directories import JobDirectory, fetch_jobs
from flurm.client.cp.originals import OriginalsReader
from flurm.client.cp.places import Located
from flurm.client.cp.transfer import explaining_errors, new_marker
from flurm.client.errors import CommandError
from flurm.client.job_targets import array_task_ids
from flurm.trees import rows
from flurm.trees.listing import DIRECTORY, LINK, Entry, sort_key
from flurm.trees.live import LiveTree
from flurm.trees.source import Selection
from flurm.trees.stored import StoredTree
from protocol.job_directory import OWN_NAMES
from protocol.messages import JobInfo

SEARCH_DEPTH, MAX_SEARCHED_ENTRIES = 4, 10_000
_AFTER_ALL_NAMES = "\U0010ffff"


def list_job_path(
    name: str, path: str, controller: ControllerClient, node: str | None, log: Callable[[str], None]
) -> list[Entry]:
    """Return the result of `list_path` for the ID of a job or a task. Raises CommandError or RpcError."""
    (job, *_), is_array = fetch_jobs(name, controller)
    if is_array:
        example = f"{job.array_job_id}_{min(array_task_ids(job))}"
        raise CommandError(f"job {name} is an array; name one of its tasks, such as {example}")
    return [*list_path(JobDirectory(job, controller, node), path or ".", log)]


def describe_kind(entry: Entry) -> str:
    """Return "file", "directory", "link" or "other"."""
    return "file" if entry.has_content else {DIRECTORY: "directory", LINK: "link"}.get(entry.kind, "other")


def list_path(directory: JobDirectory, text: str, log: Callable[[str], None]) -> Iterator[Entry]:
    """Yield a directory's entries, or those that a name or pattern selects. Raises CommandError."""
    return list_located(directory.find(text, log), directory.select(text))


def list_located(located: Located, selection: Selection) -> Iterator[Entry]:
    """Yield the same as `list_path`, given the source of the files."""
    with explaining_errors():
        for entry in _walk(located, selection, depth=1 if located.found.is_literal else 0):
            _, is_inside, name = entry.path.partition("/")
            if is_inside or entry.kind != DIRECTORY or not located.found.is_literal:
                yield entry._replace(path=name or entry.path)


def find_directory_with_number(job: JobInfo, number: int, controller: ControllerClient) -> str | None:
    """Return a directory that a job has made and whose name has a number, or None. Raises CommandError or RpcError."""
    directory = JobDirectory(job, controller, None)
    located, pattern = directory.find(directory.root, lambda text: None), re.compile(rf"(?<![0-9]){number}(?![0-9])")
    originals = OriginalsReader().read(located.source) or {}
    with explaining_errors():
        for entry in islice(_walk(located, directory.select(directory.root), SEARCH_DEPTH), MAX_SEARCHED_ENTRIES):
            path = entry.path.partition("/")[2]
            has_number = entry.kind == DIRECTORY and pattern.search(posixpath.basename(path))
            if has_number and not any(original.startswith(f"{path}/") for original in originals):
                return path
    return None


def _walk(located: Located, selection: Selection, depth: int) -> Iterator[Entry]:
    """Yield the selected entries, and those up to `depth` levels inside them."""
    if copy := located.copy:
        entries = StoredTree(copy.call, copy.head.latest_pages, located.place.root, OWN_NAMES).select(selection)
    else:
        entries = _walk_on_node(LiveTree(located.place.call), selection, depth)
    return (entry for entry in entries if entry.path.count("/") <= depth)


def _walk_on_node(tree: LiveTree, selection: Selection, depth: int) -> Iterator[Entry]:
    """List pages, but skip the rest of each directory that is too deep."""
    marker, after = new_marker(), ""
    while True:
        page = tree.call(replace(tree.request_page(selection, marker, "", [after] if after else []), lists=True))
        entries = [entry for entry, _, _ in rows.parse(page.entries, page.data, selection)]
        yield from entries
        if not entries or page.cursor is None:
            return
        names = entries[-1].path.split("/")
        following = "/".join([*names[: depth + 1], _AFTER_ALL_NAMES]) if len(names) > depth else entries[-1].path
        if sort_key(following) <= sort_key(after):
            raise ValueError("the node sent the same page twice")
        after = following

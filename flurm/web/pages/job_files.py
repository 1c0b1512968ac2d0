"""A job's directory in the web UI: where its copies are, and the list and download of its files.

Nodes are asked as the job's owner, with the requests of `flurm show`, `flurm ls` and `flurm cp`.
"""

import errno
import posixpath
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any, NamedTuple

from starlette.responses import Response, StreamingResponse

from flurm.client.copies import MAX_DESCRIBED
from flurm.client.cp.archive import read_archive
from flurm.client.cp.node_files import NodeOffError, NoDirectoryError
from flurm.client.cp.places import Place
from flurm.client.cp.transfer import explaining_errors
from flurm.client.cp.whole_saves import locate
from flurm.client.errors import CommandError
from flurm.client.history.last_nodes import find_last_nodes
from flurm.client.job_listing import list_located
from flurm.controller.node_queries import query_node
from flurm.core.jobs.arrays import format_job_id
from flurm.core.jobs.copies import is_up
from flurm.core.records.jobs import Job
from flurm.trees.calls import MAX_MESSAGE_BYTES
from flurm.trees.listing import DIRECTORY
from flurm.trees.source import Selection, Source
from flurm.web.pages.probes import NodeQueryError
from flurm.web.pages.request import PageError, PageRequest
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import encode_request
from protocol.job_copies import Holders
from protocol.job_directory import find_job_directory
from protocol.request import Request

COPIES_TTL_S, LOOKUP_TIMEOUT_S, READ_TIMEOUT_S = 5.0, 3.0, 30.0
MAX_PATH_LENGTH = 4096
MAX_LISTED, LISTING_TIMEOUT_S, LISTING_TTL_S = 100, 2.0, 15.0


class CopyRow(NamedTuple):
    """One node's directory of a job, and its newest copy that can be reached. `holder` is "" if there is none."""

    node: str
    is_node_up: bool
    holder: str
    made_s: int
    problem: str


class FileRow(NamedTuple):
    """An entry of a directory. `path` is relative to the job's working directory, and only a file has a `size`."""

    name: str
    path: str
    is_directory: bool
    size: int | None
    modified_s: int


class Listing(NamedTuple):
    """The first entries of a directory. `notice` says that they are from a copy, or why there are none."""

    rows: list[FileRow]
    has_more: bool = False
    notice: str = ""


class _JobFiles:
    """The blocking requests for one job's files, as `flurm.client.cp.places.Nodes`."""

    def __init__(self, page: PageRequest, job: Job, timeout_s: float) -> None:
        self._env, self._probes, self._job, self._timeout_s = page.site.system.env, page.site.probes, job, timeout_s
        self.directory = directory_of(job)
        self._name = posixpath.basename(self.directory or "")
        self.nodes = nodes_by_rank(job)

    def place(self, rank: int) -> Place:
        """Return the directory on one of the job's nodes."""
        root = posixpath.normpath(self.directory or self._job.script.work_dir or "/")
        return Place(self, self._job.id, self.nodes[rank], self._name, root, rank)

    def find_holders(self, node: str) -> Holders:
        return self._probes.find_holders(node)

    def open_snapshot(self, digest: str) -> None:
        return None

    def open_inputs(self) -> tuple[()]:
        return ()

    def ask(self, node: str, request: Request[bytes]) -> bytes:
        reply: object = Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR
        if is_up(self._env.published.cluster, node):
            reply = query_node(
                self._env, node, MessageType.REQUEST_FORWARD_DATA, encode_request(request), self._job, self._timeout_s,
                MAX_MESSAGE_BYTES,
            )  # fmt: skip
        if reply == Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR:
            raise NodeOffError(f"node {node} is off or unreachable, and no copy can be reached")
        if reply in (Errno.ESLURM_INVALID_JOB_ID, errno.ENOENT):
            raise NoDirectoryError(f"node {node} no longer has the job's directory")
        if isinstance(reply, int):
            raise CommandError(str(NodeQueryError(node, reply)))
        return bytes(getattr(reply, "data", b""))


def directory_of(job: Job) -> str | None:
    """Return the job's own directory, if it has one and has started."""
    return find_job_directory(job.script.work_dir or "", format_job_id(job))


def nodes_by_rank(job: Job) -> dict[int, str]:
    """Return the nodes with the newest files. Those of a paused or requeued job are its last run's."""
    return dict(enumerate(job.node_names or find_last_nodes(job.runs)))


def view(page: PageRequest, job: Job) -> dict[str, Any]:
    """Return the template values of the section on a job's files."""
    return {
        "copies": page.gathered.get("copies", []),
        "listing": page.gathered.get("listing"),
        "may_download": _may_download(page, job),
        "has_directory": bool(directory_of(job)),
    }


def _may_download(page: PageRequest, job: Job) -> bool:
    """Return whether the user is the owner, or root, and the job is a batch job that has files on a node."""
    is_allowed = page.user is not None and (page.context.owns(job) or page.context.uid == 0)
    return is_allowed and (job.is_batch or bool(job.script.std_out)) and 0 in nodes_by_rank(job)


async def fetch_copies(page: PageRequest, job: Job) -> list[CopyRow]:
    """Return the copies of a job's directories, which may be slightly out of date. A shared directory has no row."""
    files, cluster = _JobFiles(page, job, LOOKUP_TIMEOUT_S), page.context.cluster
    is_shared = job.spec.code is not None and job.spec.code.is_on_shared_storage
    if not (files.directory and 0 in files.nodes and cluster.settings.has_lab_defaults) or is_shared:
        return []
    recorded = {directory.rank: directory for directory in job.directories}

    def describe() -> Iterator[CopyRow]:
        for rank, node in list(files.nodes.items())[:MAX_DESCRIBED]:
            if (known := recorded.get(rank)) and known.is_shared:
                continue
            copy, problem = next(iter(files.place(rank).find_copies()), None), known.problem if known else ""
            if copy or known or not rank:
                holder, made_s = (copy.holder, int(copy.head.updated_s)) if copy else ("", 0)
                yield CopyRow(node, is_up(cluster, node), holder, made_s, problem)

    rows: list[CopyRow] | None = await page.site.histories.get(
        ("copies", job.id, job.submit_s, job.restarts),
        lambda _: page.site.probes.run_for_node(files.nodes[0], lambda: list(describe())),
        COPIES_TTL_S,
    )
    return rows or []


async def fetch_listing(page: PageRequest, job: Job) -> Listing | None:
    """Return the cached entries of the query's `dir`, if the user may download the job's files. Raises PageError."""
    if not (_may_download(page, job) and directory_of(job)):
        return None
    files, text = _JobFiles(page, job, LOOKUP_TIMEOUT_S), page.query.get("dir", "")
    selection = _select_source(job, text or ".")

    def read() -> Listing:
        rows, deadline_s = list[FileRow](), time.monotonic() + LISTING_TIMEOUT_S
        try:
            with explaining_errors():
                located = locate(files.place(0), selection)
            for entry in list_located(located, selection) if located.found.identity else ():
                if len(rows) == MAX_LISTED or (rows and time.monotonic() > deadline_s):
                    return Listing(rows, True, located.notice)
                path, size = posixpath.join(text, entry.path), entry.size if entry.has_content else None
                rows.append(FileRow(entry.path, path, entry.kind == DIRECTORY, size, entry.mtime_ns // 10**9))
        except CommandError as error:
            return Listing(rows, bool(rows), str(error))
        return Listing(rows, False, located.notice)

    listing: Listing | None = await page.site.histories.get(
        ("listing", job.id, job.submit_s, job.restarts, job.state, text),
        lambda _: page.site.probes.run_for_node(files.nodes[0], read),
        LISTING_TTL_S if page.context.now_s > job.start_s + LISTING_TTL_S else LISTING_TIMEOUT_S,
    )
    return listing


async def send_archive(page: PageRequest, job: Job) -> Response:
    """Stream the query's `path` as a tar file, from the job's first node or else from its copy. Raises PageError."""
    user = page.require_user()
    if not _may_download(page, job):
        raise PageError(403, "Only a job's owner can download its files, once it has started")
    files = _JobFiles(page, job, READ_TIMEOUT_S)
    selection, notes = _select_source(job, page.query.get("path", "").strip()), list[str]()

    def open_source() -> Source:
        with explaining_errors():
            located = locate(files.place(0), selection)
        if not located.found.identity:
            raise CommandError(f"the job's directory has no {selection.pattern[:200]}")
        notes.extend(filter(None, [located.notice]))
        return located.source

    try:
        pieces = read_archive(await user.run_in_thread(open_source), selection, notes)
    except CommandError as error:
        raise PageError(404, "The files are not available", str(error)) from None

    async def read_pieces() -> AsyncIterator[bytes]:
        # An error ends the connection without the last chunk, so the browser reports a failed download.
        while (piece := await user.run_in_thread(lambda: next(pieces, None))) is not None:
            yield piece

    headers = {"Content-Disposition": f'attachment; filename="job-{format_job_id(job)}.tar"'}
    return StreamingResponse(read_pieces(), media_type="application/x-tar", headers=headers)


def _select_source(job: Job, text: str) -> Selection:
    """Resolve a path from the working directory. An empty one means all of the job's own directory."""
    work_dir, own = job.script.work_dir or "/", directory_of(job)
    if not (text or own):  # The working directory may be the user's whole home.
        raise PageError(400, "Name a file or directory to download")
    root = posixpath.normpath(own or work_dir)
    path = posixpath.relpath(posixpath.join(work_dir, text), root) if text else "."
    if path.partition("/")[0] == ".." or "\0" in text or len(text) > MAX_PATH_LENGTH:
        raise PageError(400, "The path must be inside the job's directory", root)
    return Selection.of_file(root if path == "." else path)

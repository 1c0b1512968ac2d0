"""A command's access to the copies that nodes hold (`flurm.util.tree_copy`), also from outside the cluster."""

import errno
import posixpath
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.cp.node_files import RETRY_S, NodeFiles, NodeOffError
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.client.formatting import format_time
from flurm.client.nodes import find_holders
from flurm.client.output.client_sources import ENDED_RUN_TIMEOUT_S, client_sources
from flurm.client.output.parts import Part
from flurm.client.output.sources import Sources
from flurm.client.read_ahead import ReadAhead
from flurm.client.sync.expiry import directory_of
from flurm.slurm.run_records import JobRuns
from flurm.util.terminal_text import sanitize_text
from flurm.util.threads import create_thread_pool
from flurm.util.tree_copy.calls import Call, CopyError, Exchange, direct
from flurm.util.tree_copy.listing import Head, read_head
from protocol.extensions import StoredCopy
from protocol.hostlist import expand
from protocol.job_copies import MAX_HOLDERS, GetJobCopies, Holders, directory_copy_name
from protocol.messages import JobInfo

MAX_DESCRIBED = 16


def exchange_with(
    controller: ControllerClient, node: str, name: str, retry_s: float = RETRY_S, ahead: ReadAhead | None = None
) -> Exchange:
    """Return the way to the copy of this name on a node. A node that does not answer raises EHOSTUNREACH."""
    files = NodeFiles(controller, node, ahead)

    def exchange(request: bytes) -> bytes:
        try:
            return files.ask(StoredCopy(name, request), retry_s)
        except CommandError as error:
            raise CopyError(errno.EHOSTUNREACH if isinstance(error, NodeOffError) else errno.EIO, str(error)) from None

    return exchange


class FoundCopy(NamedTuple):
    """A copy on a holder."""

    holder: str
    head: Head
    call: Call


def find_directory_copies(
    controller: ControllerClient, node: str, directory_name: str, rank: int, ahead: ReadAhead | None = None
) -> list[FoundCopy]:
    """Return the copies of a job's directory on a node that can be reached, with the newest first."""
    name = directory_copy_name(directory_name, rank)

    def search() -> list[FoundCopy]:
        holders = ahead.holders(node) if ahead else find_holders(controller, node)
        return search_holders(holders, node, lambda holder: exchange_with(controller, holder, name, ahead=ahead))

    return ahead.remember(("copies", node, name), search) if ahead else search()


def list_places(holders: Holders, node: str) -> list[str]:
    """Return the nodes that are up and may have a copy of one of a node's directories."""
    # A job that has moved to the holder of its copy has that one until it has made another.
    has_own = bool(holders.nodes and holders.is_origin_up)
    names = [holder.name for holder in holders.nodes if holder.is_up]
    return [*names, node] if has_own else names


def search_holders(holders: Holders, node: str, connect: Callable[[str], Exchange]) -> list[FoundCopy]:
    """Return what a node's holders have of one copy, with the newest first. `connect` takes a holder's name."""

    def find(holder: str) -> FoundCopy | None:
        call = direct(connect(holder))
        try:
            head = read_head(call)
        except CopyError:
            return None
        return FoundCopy(holder, head, call) if head.updated_s else None

    with create_thread_pool("looks for copies", MAX_HOLDERS) as pool:
        found = list(filter(None, pool.map(find, list_places(holders, node))))
    return sorted(found, key=lambda copy: (copy.head.labels.get("run", 0), copy.head.updated_s), reverse=True)


def describe_copies(job: JobInfo, controller: ControllerClient) -> list[str]:
    """Return lines in the style of scontrol for the copies of a job's directories and of its latest output."""
    directory, sources = directory_of(job), client_sources(controller, ENDED_RUN_TIMEOUT_S)
    lines = _describe_directory_copies(job, posixpath.basename(directory), controller, sources) if directory else []
    if job.batch_host and not jobs.is_pending(job) and sources.holders_of(job.batch_host).nodes:
        runs = JobRuns(job_id=job.job_id, user_id=job.user_id, group_id=job.group_id, runs=())
        part = Part(runs, "stdout", job.restart_cnt, job.batch_host)
        copy = sources.find_copy(part)
        holder, made = (copy.holder, format_time(int(copy.header.updated_s))) if copy else ("None", "None")
        lines.append(f"StdOutCopy={holder} Of={job.batch_host} CopyTime={made}")
    return lines


def _describe_directory_copies(
    job: JobInfo, directory_name: str, controller: ControllerClient, sources: Sources
) -> list[str]:
    try:
        places = {place.rank: place for place in ask(controller.request, GetJobCopies(job.job_id)).directories}
    except CommandError, RpcError:  # The job is another user's, or the controller makes no copies.
        return []
    nodes = list(dict.fromkeys(filter(None, [job.batch_host, *expand(job.nodes or "")])))
    origins = {rank: place.node for rank, place in places.items()} or dict(enumerate(nodes))
    lines = []
    for rank, node in list(origins.items())[:MAX_DESCRIBED]:
        place = places.get(rank)
        if place and place.is_shared:
            continue
        connect = partial(exchange_with, controller, name=directory_copy_name(directory_name, rank))
        found = search_holders(sources.holders_of(node), node, connect)[:1]
        holder, made = (found[0].holder, format_time(int(found[0].head.updated_s))) if found else ("None", "None")
        if place and place.holder and not found:
            holder, made = f"{place.holder}(unreachable)", format_time(place.made_s)
        if place or found:
            problem = f" Problem={sanitize_text(place.problem)}" if place and place.problem else ""
            lines.append(f"JobDirCopy={holder} Of={node} CopyTime={made}{problem}")
    return lines

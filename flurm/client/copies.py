"""The lines of `flurm show` about the copies of a job's files."""

import posixpath
from functools import partial

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.cp.places import ClientNodes, FoundCopy, Place
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.client.formatting import format_time
from flurm.client.output.client_sources import ENDED_RUN_TIMEOUT_S, client_sources
from flurm.client.output.parts import Part
from flurm.client.parallel_queries import start_query
from flurm.client.sync.expiry import directory_of
from flurm.slurm.run_records import JobRuns
from flurm.util.terminal_text import sanitize_text
from protocol.hostlist import expand
from protocol.job_copies import GetJobCopies
from protocol.messages import JobInfo

MAX_DESCRIBED = 16


def describe_copies(job: JobInfo, controller: ControllerClient) -> list[str]:
    """Return lines in the style of scontrol for the copies of a job's directories and of its latest output."""
    directory, get_output = directory_of(job), start_query(controller, partial(_describe_output_copy, job, controller))
    lines = _describe_directory_copies(job, posixpath.basename(directory), controller) if directory else []
    return lines + get_output()


def _describe_output_copy(job: JobInfo, controller: ControllerClient) -> list[str]:
    sources = client_sources(controller, ENDED_RUN_TIMEOUT_S)
    if not job.batch_host or jobs.is_pending(job) or not sources.holders_of(job.batch_host).nodes:
        return []
    runs = JobRuns(job_id=job.job_id, user_id=job.user_id, group_id=job.group_id, runs=())
    copy = sources.find_copy(Part(runs, "stdout", job.restart_cnt, job.batch_host))
    holder, made = (copy.holder, format_time(int(copy.header.updated_s))) if copy else ("None", "None")
    return [f"StdOutCopy={holder} Of={job.batch_host} CopyTime={made}"]


def _describe_directory_copies(job: JobInfo, directory_name: str, controller: ControllerClient) -> list[str]:
    def find_copies(rank: int, node: str) -> list[FoundCopy]:
        return Place(ClientNodes(controller), job.job_id, node, directory_name, rank=rank).find_copies()

    # The first directory is nearly always on the batch host, so its copy is looked for meanwhile.
    first = 0, job.batch_host or ""
    find_first = start_query(controller, lambda: find_copies(*first) if job.batch_host else [])
    try:
        places = {place.rank: place for place in ask(controller.request, GetJobCopies(job.job_id)).directories}
    except CommandError, RpcError:  # The job is another user's, or the controller makes no copies.
        return []
    finally:
        known = {first: find_first()} if controller.is_remote_login else {}
    nodes = list(dict.fromkeys(filter(None, [job.batch_host, *expand(job.nodes or "")])))
    origins = {rank: place.node for rank, place in places.items()} or dict(enumerate(nodes))
    lines = []
    for rank, node in list(origins.items())[:MAX_DESCRIBED]:
        place = places.get(rank)
        if place and place.is_shared:
            continue
        found = known[rank, node] if (rank, node) in known else find_copies(rank, node)
        holder, made = (found[0].holder, format_time(int(found[0].head.updated_s))) if found else ("None", "None")
        if place and place.holder and not found:
            holder, made = f"{place.holder}(unreachable)", format_time(place.made_s)
        if place or found:
            problem = f" Problem={sanitize_text(place.problem)}" if place and place.problem else ""
            lines.append(f"JobDirCopy={holder} Of={node} CopyTime={made}{problem}")
    return lines

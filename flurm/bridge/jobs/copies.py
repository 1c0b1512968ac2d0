"""The controller's handlers of the requests in `protocol.job_copies`."""

import posixpath
import zlib
from collections.abc import Iterator

from flurm.bridge.authorization import may_see_job
from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, RpcResponse, to_job_manager
from flurm.bridge.replies import rc_response
from flurm.core.commands import RecordCopies
from flurm.core.effects import Done
from flurm.core.jobs import copies
from flurm.core.records.cluster import Cluster
from flurm.core.records.copies import CopyCount, JobDirectory
from flurm.core.records.fault_tolerance import RunCause
from protocol import job_copies as wire
from protocol.errno import Errno
from protocol.extensions import encode_reply


def list_holders(cluster: Cluster, request: wire.FindHolders) -> wire.Holders:
    """Return the nodes that hold, or should hold, a node's copies."""
    nodes = copies.find_holders(cluster, request.node, wire.MAX_HOLDERS, set(request.in_use))
    holders = [
        wire.Holder(
            node.name,
            node.address or node.hostname or node.name,
            node.port,
            node.is_up,
            node.facts.daemon_start_s if node.facts else 0,
            f"{zlib.crc32(cluster.damaged_disks.get(node.name, '').encode()):x}",
        )
        for node in nodes
    ]
    return wire.Holders(holders, copies.is_up(cluster, request.node))


def find_holders(request: wire.FindHolders, context: Context) -> RpcResponse:
    """Answer with `list_holders`."""
    return encode_reply(list_holders(context.cluster, request))


def handle_report(report: wire.CopyReport, context: Context) -> RpcResponse | Action:
    """Record what a node reports about its jobs' copies."""
    cluster = context.cluster
    if not cluster.settings.has_lab_defaults or report.node not in cluster.nodes:
        return Done()
    directories = tuple(
        (item.job_id, JobDirectory(
            item.rank, item.run, report.node, item.holder, item.generation, item.made_s, item.is_final, item.is_shared,
            item.problem,
        ))
        for item in report.directories
        # The cluster may have given the ID to another job.
        if (job := cluster.jobs.get(item.job_id)) and (job.script.job_dir or "").endswith(f"/{item.name}")
    )  # fmt: skip
    directories += tuple(pair for files in report.held for pair in _adopt_holder(cluster, report.node, files))
    count = CopyCount(report.jobs, report.single, report.reason, (*report.job_ids, *report.more_job_ids))
    if not directories and count == cluster.copy_counts.get(report.node, CopyCount()):
        return Done()
    return to_job_manager(RecordCopies(report.node, directories, count, now_s=context.now_s))


def _adopt_holder(cluster: Cluster, holder: str, files: wire.JobFiles) -> Iterator[tuple[int, JobDirectory]]:
    """Yield a job's directory with a holder that has its newest files, if the recorded one cannot be reached."""
    if (job := cluster.jobs.get(files.job_id)) is None:
        return
    name = posixpath.basename(job.script.job_dir or "")
    for item in job.directories:
        is_newest = (files.run, files.is_final) >= (item.run, item.is_final)
        if (
            files.name == wire.directory_copy_name(name, item.rank)
            and is_newest
            and not copies.is_up(cluster, item.holder)
        ):
            yield job.id, item.with_(holder=holder)


def job_copies(request: wire.GetJobCopies, context: Context) -> RpcResponse:
    """Return the places of a job's directories to its owner, a coordinator or an operator."""
    cluster = context.cluster
    if (job := cluster.jobs.get(request.job_id)) is None or not may_see_job(context, job):
        return encode_reply(wire.JobCopies())
    if not context.may_modify(job):
        return rc_response(Errno.ESLURM_ACCESS_DENIED)
    places = [
        wire.DirectoryPlace(
            item.rank, item.run, item.node, item.holder, item.made_s, copies.is_up(cluster, item.holder),
            copies.is_given_up(cluster, job, item), item.is_shared, item.problem,
            copies.is_up(cluster, item.node) and not (item.is_final or item.problem),
        )
        for item in job.directories
    ]  # fmt: skip
    runs = {run.number: list(run.nodes) for run in job.runs if not (run.found_no_room and len(run.nodes) == 1)}
    lost = [run.number for run in job.runs if run.cause is RunCause.NODE_FAILURE]
    return encode_reply(wire.JobCopies(places, runs, lost))

"""The controller's handler for flurmd's messages about a run (`protocol.run_messages`)."""

import re

from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, RpcResponse, to_job_manager
from flurm.bridge.nodes.run_options import time_left_s
from flurm.core.commands import BatchEnded, RecordFullDisk, RecordOutputEnd, RecordOutputStart, RecordScriptExit
from flurm.core.compat.capabilities import supports_script_exits
from flurm.core.effects import Done
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.storage import FullDisk
from protocol.extensions import encode_node_reply
from protocol.run_messages import DiskFull, OutputOpened, RunReport, RunTimedOut, ScriptExited, TimeLeft, TimeLeftQuery

_SPECIFIER = re.compile(r"%[0-9]*(.)")


def handle_run_message(message: RunReport, context: Context) -> RpcResponse | Action:
    """Answer a node's question about a time limit, or record what it reports about a run."""
    cluster, now_s = context.cluster, context.now_s
    job = cluster.jobs.get(message.job_id)
    is_current = job is not None and job.restarts == message.run and job.id in cluster.active and not job.is_completing
    match message:
        case TimeLeftQuery(job_id, run):
            left_s = time_left_s(job, cluster, now_s) if job and is_current else 0
            return encode_node_reply(message, TimeLeft(job_id, run, left_s))
        case RunTimedOut(job_id, run) if job and is_current and job.is_interactive:  # A batch script reports itself.
            host = job.batch_host or ""
            return to_job_manager(BatchEnded(job_id, host, 0, run=run, cause=RunCause.TIMEOUT, now_s=now_s))
        case DiskFull(job_id, run, node, path, free_bytes, needed_bytes) if (
            is_current and cluster.settings.has_lab_defaults
        ):
            disk = FullDisk(node, path, free_bytes, needed_bytes)
            return to_job_manager(RecordFullDisk(job_id, run, disk, now_s=now_s))
        case ScriptExited(job_id, run) if is_current and supports_script_exits(cluster):
            return to_job_manager(RecordScriptExit(job_id, run, now_s=now_s))
        case OutputOpened(job_id, 0, stdout_bytes, stderr_bytes):
            return to_job_manager(RecordOutputStart(job_id, stdout_bytes, stderr_bytes, now_s=now_s))
        case OutputOpened(job_id, run, stdout_bytes, stderr_bytes) if job:
            stdout_end = stdout_bytes if _runs_share_file(job, job.script.std_out) else None
            stderr_end = stderr_bytes if _runs_share_file(job, job.script.std_err or job.script.std_out) else None
            return to_job_manager(RecordOutputEnd(job_id, run - 1, stdout_end, stderr_end, now_s=now_s))
    return Done()


def _runs_share_file(job: Job, pattern: str | None) -> bool:
    """Return whether a filename pattern names the same file in the job's current run and in the one before."""
    letters = _SPECIFIER.findall(pattern or "")
    return "r" not in letters and ("N" not in letters or any(run.nodes == job.node_names for run in job.runs[-1:]))

"""Lookups of jobs that the controller has purged after MinJobAge."""

import contextlib

from flurm.client import jobs
from flurm.client.accounting.connection import AccountingClient, open_accounting
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.config.accounting import accounting_backend
from flurm.slurm.sanitize import restore_record
from protocol import messages as wire
from protocol.constants import NO_VAL, DbdMessageType, MessageType
from protocol.dbd_constants import JobCondFlag
from protocol.errno import Errno
from protocol.hostlist import expand


def fetch_retained_records(job_id: int, controller: ControllerClient) -> list[wire.JobInfo]:
    """Return the complete records that the cluster keeps of a job for `job_retention`, if any. Raises RpcError."""
    from protocol.extensions import GetRetainedJob, encode_request  # Most commands need none of its modules.

    request = encode_request(GetRetainedJob(job_id))
    try:
        return controller.fetch(wire.JobInfoResponse, MessageType.REQUEST_FORWARD_DATA, request).jobs
    except RpcError as error:
        if error.is_transient or error.number == Errno.ESLURM_DB_CONNECTION:
            raise
        return []  # The job is unknown, or the controller is Slurm.


def fetch_finished_history(job_id: int, controller: ControllerClient) -> list[wire.JobInfo]:
    """Return the finished records of a job or array from accounting, or [] if it is unavailable.

    Raises RpcError if the controllers store the accounting data and are unreachable.
    """
    return [job for job in fetch_job_history(job_id, controller) if jobs.is_finished(job)]


def fetch_job_history(job_id: int, controller: ControllerClient) -> list[wire.JobInfo]:
    """Return all accounting records of a job or array, finished or not, or [] if they are unavailable."""
    with contextlib.suppress(CommandError):
        return _query_accounting(job_id, controller)
    if accounting_backend(controller.config) == "controllers":
        controller.request(MessageType.REQUEST_PING)  # An outage must not look like a missing job.
        with contextlib.suppress(CommandError):
            return _query_accounting(job_id, controller)
    return []


def _query_accounting(job_id: int, controller: ControllerClient) -> list[wire.JobInfo]:
    """Fetch a job's accounting records, without steps, as JobInfo records. Raises CommandError."""
    with open_accounting("sacct", controller) as session:
        cond = wire.DbJobCond(
            cluster_list=[session.cluster],
            flags=JobCondFlag.NO_STEP | JobCondFlag.NO_TRUNC,
            step_list=[wire.SelectedStep(wire.StepId(0, job_id, NO_VAL, NO_VAL), NO_VAL, NO_VAL)],
        )
        return [to_job_info(job, session) for job in session.fetch_items(DbdMessageType.DBD_GET_JOBS_COND, cond)]


def to_job_info(job: wire.DbJob, session: AccountingClient) -> wire.JobInfo:
    """Convert an accounting record to a JobInfo, assuming a batch job run from its first node."""
    restore_record(job)
    nodes = expand(job.nodes) if job.nodes and job.nodes != "None assigned" else []
    return wire.JobInfo(
        job_id=job.jobid, array_job_id=job.array_job_id, array_task_id=job.array_task_id,
        array_task_str=job.array_task_str, name=job.jobname, user_id=job.uid, group_id=job.gid, account=job.account,
        partition=job.partition, job_state=job.state, exit_code=job.exitcode, restart_cnt=job.restart_cnt,
        submit_time=job.submit, start_time=job.start if nodes else 0, end_time=job.end, time_limit=job.timelimit,
        num_cpus=job.req_cpus, tres_req_str=session.format_tres(job.tres_req_str),
        tres_alloc_str=session.format_tres(job.tres_alloc_str), nodes=job.nodes if nodes else None, batch_flag=1,
        batch_host=nodes[0] if nodes else None, work_dir=job.work_dir, std_out=job.std_out or None,
        std_err=job.std_err or None, het_job_id=job.het_job_id, het_job_offset=job.het_job_offset,
        submit_line=job.submit_line,
    )  # fmt: skip

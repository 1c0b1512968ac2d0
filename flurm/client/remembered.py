"""Jobs that the controller has forgotten, MinJobAge after their end: what the history still knows of them."""

from __future__ import annotations

import contextlib

from flurm.bridge.readable import give_back
from flurm.client import jobs
from flurm.client.accounting.asking import Accounts, accounts
from flurm.client.connection import Controller
from flurm.client.errors import CommandError
from flurm.config.accounting import keeper_of
from protocol import messages as wire
from protocol.constants import NO_VAL, DbdMessageType, MessageType
from protocol.dbd_constants import JobCondFlag
from protocol.hostlist import expand

__all__ = ["recorded", "remembered"]


def remembered(job_id: int, controller: Controller) -> list[wire.JobInfo]:
    """The records of a job or an array that are over, as the controller had them; none where no history answers.

    Raises Refused where the controllers keep it and are away.
    """
    return [job for job in recorded(job_id, controller) if jobs.is_over(job)]


def recorded(job_id: int, controller: Controller) -> list[wire.JobInfo]:
    """The same, with those that are not over."""
    with contextlib.suppress(CommandError):
        return _asked(job_id, controller)
    if keeper_of(controller.config) == "controllers":
        controller.ask(MessageType.REQUEST_PING)  # they may have gone just now, which says nothing of the job
        with contextlib.suppress(CommandError):
            return _asked(job_id, controller)
    return []


def _asked(job_id: int, controller: Controller) -> list[wire.JobInfo]:
    with accounts("sacct", controller) as history:
        asked = wire.DbJobCond(
            cluster_list=[history.cluster],
            flags=JobCondFlag.NO_STEP | JobCondFlag.NO_TRUNC,
            step_list=[wire.SelectedStep(wire.StepId(0, job_id, NO_VAL, NO_VAL), NO_VAL, NO_VAL)],
        )
        return [_as_shown(each, history) for each in history.items(DbdMessageType.DBD_GET_JOBS_COND, asked)]


def _as_shown(job: wire.DbJob, history: Accounts) -> wire.JobInfo:
    give_back(job)
    nodes = expand(job.nodes) if job.nodes and job.nodes != "None assigned" else []
    return wire.JobInfo(
        job_id=job.jobid, array_job_id=job.array_job_id, array_task_id=job.array_task_id,
        array_task_str=job.array_task_str, name=job.jobname, user_id=job.uid, group_id=job.gid, account=job.account,
        partition=job.partition, job_state=job.state, exit_code=job.exitcode, restart_cnt=job.restart_cnt,
        submit_time=job.submit, start_time=job.start if nodes else 0, end_time=job.end, time_limit=job.timelimit,
        num_cpus=job.req_cpus, tres_req_str=history.tres_text(job.tres_req_str),
        tres_alloc_str=history.tres_text(job.tres_alloc_str), nodes=job.nodes if nodes else None, batch_flag=1,
        batch_host=nodes[0] if nodes else None, work_dir=job.work_dir, std_out=job.std_out or None,
        std_err=job.std_err or None, het_job_id=job.het_job_id, het_job_offset=job.het_job_offset,
    )  # fmt: skip

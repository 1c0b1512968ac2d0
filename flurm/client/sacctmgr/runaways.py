"""`sacctmgr list runawayjobs`: jobs that are unfinished in the history but unknown to their controller.

They result from lost controller state, and count as running in every report until they are fixed.
"""

import time
from collections.abc import Mapping

from flurm.client import formatting
from flurm.client.accounting import table
from flurm.client.accounting.connection import AccountingClient
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.sacctmgr.list_readonly import ListSpec, field_column, parse_list_args
from flurm.core.records.name_case import ascii_lower
from flurm.slurm import state_names
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import MessageType, ShowFlag
from protocol.dbd_constants import DbJobFlag, JobCondFlag

_MIN_AGE_S = 60
"""A younger job may not have reached the queried controller yet."""
_COLUMNS = (
    field_column("ID", -12, "jobid"),
    field_column("Name", 10, "jobname"),
    field_column("Partition", 10, "partition"),
    field_column("Cluster", 10, "cluster"),
    field_column("State", 10, "state", state_names.format_job_state),
    field_column("TimeSubmit", 19, "submit", formatting.format_time),
    field_column("TimeStart", 19, "start", formatting.format_time),
    field_column("TimeEnd", 19, "end", formatting.format_time),
)
_UNFINISHED_JOBS = ListSpec(
    Dbd.DBD_GET_JOBS_COND,
    lambda client: wire.DbJobCond(
        cluster_list=[client.cluster], db_flags=DbJobFlag.NOTSET, flags=JobCondFlag.RUNAWAY | JobCondFlag.NO_TRUNC
    ),
    {"cluster": ("cluster_list", lambda text: ascii_lower(text).split(","))},
    lambda _: _COLUMNS,
    "all",
)


def show(
    args: list[str], client: AccountingClient, controller: ControllerClient, options: Mapping[str, str | None]
) -> list[wire.DbJob]:
    """Print and return one cluster's runaway jobs. Raises ValueError."""
    cond, format_spec = parse_list_args(_UNFINISHED_JOBS, args, client)
    columns = table.select_columns(
        format_spec or _UNFINISHED_JOBS.default_format, _COLUMNS, submit="TimeSubmit", start="TimeStart", end="TimeEnd"
    )
    cluster, *others = cond.cluster_list
    if others:
        raise ValueError("runaway jobs can be listed for only one cluster at a time")
    jobs, submit_times = (
        client.fetch_items(_UNFINISHED_JOBS.message_type, cond),
        _fetch_submit_times(cluster, client, controller),
    )
    until_s = time.time() - _MIN_AGE_S  # if a job id was reused, its older records are runaways too
    runaways = [job for job in jobs if job.submit < min(until_s, submit_times.get(job.jobid, until_s))]
    runaways.sort(key=lambda job: job.submit)
    if runaways:
        print(
            "NOTE: the controller has no record of these jobs. Committing sets each job's end time to its "
            "start time, so no usage is charged."
        )
        table.print_table(columns, runaways, options)
    else:
        print(f"Runaway Jobs: No runaway jobs found on cluster {cluster}")
    return runaways


def fix(jobs: list[wire.DbJob], client: AccountingClient) -> None:
    """Ask the server to end the runaway jobs, without committing. Raises `PersistentRpcError`."""
    client.call(Dbd.DBD_FIX_RUNAWAY_JOB, wire.DbdJobs(jobs))


def _fetch_submit_times(cluster: str, client: AccountingClient, controller: ControllerClient) -> dict[int, int]:
    """Return the submit times of the jobs that a cluster's controller knows, by id. Raises ValueError."""
    records = client.fetch_items(Dbd.DBD_GET_CLUSTERS, wire.DbClusterCond(0, [cluster]))
    if not (registered := [record for record in records if record.name == cluster and record.control_port]):
        raise ValueError(f"cluster '{cluster}' has no registered controller")
    request = wire.JobInfoRequest(show_flags=int(ShowFlag.ALL | ShowFlag.LOCAL))
    try:
        response = controller.for_cluster(registered[0]).fetch(
            wire.JobInfoResponse, MessageType.REQUEST_JOB_INFO, request
        )
    except RpcError as error:
        raise ValueError(f"cannot get the job list from the controller of cluster '{cluster}': {error}") from error
    return {record.job_id: record.submit_time for record in response.jobs}

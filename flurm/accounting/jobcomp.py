"""Job completion records (JobCompType), with the field names that Slurm's jobcomp plugins use."""

from datetime import UTC, datetime
from typing import Any

from flurm.bridge.info.jobs import job_info
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.slurm import name_service
from flurm.slurm.sanitize import restore_text
from protocol.constants import INFINITE
from protocol.versions import NEWEST

JobCompFields = dict[str, Any]
_FILETXT_FORMAT = (
    "JobId={jobid} UserId={username}({user_id}) GroupId={groupname}({group_id}) Name={job_name} JobState={state} "
    "Partition={partition} TimeLimit={limit} StartTime={@start} EndTime={@end} NodeList={nodes} NodeCnt={total_nodes} "
    "ProcCnt={total_cpus} WorkDir={work_dir} ReservationName={reservation_name} Tres={tres_req} "
    "Account={account} QOS={qos} "
    "WcKey={wc_key} Cluster={cluster} SubmitTime={@submit} EligibleTime={@eligible} {array}"
    "DerivedExitCode={derived_ec} ExitCode={exit_code} "
)
_FIELD_BY_ENV_VAR = {
    "JOBID": "jobid", "ARRAYJOBID": "array_job_id", "ARRAYTASKID": "array_task_id", "UID": "user_id", "GID": "group_id",
    "USERNAME": "username", "GROUPNAME": "groupname", "JOBNAME": "job_name", "JOBSTATE": "state", "CLUSTER": "cluster",
    "PARTITION": "partition", "ACCOUNT": "account", "QOS": "qos", "SUBMIT": "@submit", "START": "@start", "END": "@end",
    "NODES": "nodes", "NODECNT": "total_nodes", "PROCS": "total_cpus", "EXITCODE": "exit_code", "WORK_DIR": "work_dir",
    "DERIVED_EC": "derived_ec", "CONSTRAINTS": "constraints", "STDIN": "std_in", "STDOUT": "std_out",
    "STDERR": "std_err", "LIMIT": "limit", "BATCH": "batch",
}  # fmt: skip


def collect_jobcomp_fields(cluster: Cluster, job: Job) -> JobCompFields:
    """Collect a finished job's fields for all jobcomp formats, without blocking.

    User and group names are added later by `with_owner_names`. The keys of timestamps begin with `@`.
    """
    # list all nodes, not only completing ones
    info = job_info(cluster, job.with_(completing=0), NEWEST, 0, lambda _: None)
    has_run = job.allocation is not None
    copied_names = "user_id group_id cluster partition account qos nodes work_dir std_in std_out std_err"
    fields = {name: getattr(info, name) for name in (*copied_names.split(), "array_job_id", "array_task_id")} | {
        "jobid": job.id,
        "job_name": job.script.name,
        "state": job.state.name,
        "batch": "yes" if info.batch_flag else "no",
        "constraints": job.features,
        "reservation_name": job.spec.reservation,
        "wc_key": job.spec.wckey,
        "@submit": job.submit_s,
        "@eligible": job.startable_s,
        "@start": job.start_s,
        "@end": job.end_s,
        "elapsed": max(0, job.end_s - (job.start_s or job.end_s)),
        "limit": "UNLIMITED" if info.time_limit == INFINITE else str(info.time_limit),
        "total_nodes": info.num_nodes * has_run,
        "total_cpus": info.num_cpus * has_run,
        "tres_req": info.tres_req_str,
        "tres_alloc": info.tres_alloc_str,
        "exit_code": _format_exit_code(job.exit_status),
        "derived_ec": _format_exit_code(job.derived_exit_status),
    }
    return {name: "" if value is None else value for name, value in fields.items()}


def with_owner_names(fields: JobCompFields) -> JobCompFields:
    """Return job completion fields with user and group names added. May block on the name service."""
    user, group = name_service.user_name(fields["user_id"]), name_service.group_name(fields["group_id"])
    return fields | {"username": user or "", "groupname": group or ""}


def _format_exit_code(status: int) -> str:
    """Format a wait status as `exit_code:signal`."""
    return f"{status >> 8 & 0xFF}:{status & 0x7F}"


def format_filetxt_line(fields: JobCompFields) -> str:
    """Format one jobcomp/filetxt line, replacing line breaks in values with underscores."""
    times = {
        name: datetime.fromtimestamp(time_s).isoformat() if time_s else "unknown"
        for name, time_s in fields.items()
        if "@" in name
    }
    array = (
        "ArrayJobId={array_job_id} ArrayTaskId={array_task_id} ".format_map(fields) if fields["array_job_id"] else ""
    )
    text = _FILETXT_FORMAT.format_map(fields | times | {"array": array, "nodes": fields["nodes"] or "(null)"})
    return "_".join(text.splitlines()) + "\n"


def build_script_environment(fields: JobCompFields) -> dict[str, str]:
    """Return the environment variables for jobcomp/script."""
    variables = {variable: restore_text(str(fields[name])) for variable, name in _FIELD_BY_ENV_VAR.items()}
    return variables | {"PATH": "/usr/bin:/bin"}


def build_json_document(fields: JobCompFields) -> JobCompFields:
    """Return the document for jobcomp/elasticsearch and jobcomp/kafka, with times in UTC."""
    times = {
        name: f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%dT%H:%M:%S}"
        for name, time_s in fields.items()
        if "@" in name
    }
    limit = {"time_limit": 60 * int(fields["limit"])} if fields["limit"].isdigit() else {}
    return fields | times | limit | {"cpu_hours": fields["elapsed"] * fields["total_cpus"] / 3600}

"""What JobCompType has written, run or sent for a job that has ended, under the names that sites' programs know."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from flurm.bridge import users
from flurm.bridge.readable import as_given
from flurm.bridge.shown.jobs import job_info
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from protocol.constants import INFINITE
from protocol.versions import NEWEST

__all__ = ["document", "environment", "facts_of", "line", "with_names"]

Facts = dict[str, Any]
_LINE = (
    "JobId={jobid} UserId={username}({user_id}) GroupId={groupname}({group_id}) Name={job_name} JobState={state} "
    "Partition={partition} TimeLimit={limit} StartTime={@start} EndTime={@end} NodeList={nodes} NodeCnt={total_nodes} "
    "ProcCnt={total_cpus} WorkDir={work_dir} ReservationName={reservation_name} Tres={tres_req} "
    "Account={account} QOS={qos} "
    "WcKey={wc_key} Cluster={cluster} SubmitTime={@submit} EligibleTime={@eligible} {array}"
    "DerivedExitCode={derived_ec} ExitCode={exit_code} "
)
_VARIABLES = {
    "JOBID": "jobid", "ARRAYJOBID": "array_job_id", "ARRAYTASKID": "array_task_id", "UID": "user_id", "GID": "group_id",
    "USERNAME": "username", "GROUPNAME": "groupname", "JOBNAME": "job_name", "JOBSTATE": "state", "CLUSTER": "cluster",
    "PARTITION": "partition", "ACCOUNT": "account", "QOS": "qos", "SUBMIT": "@submit", "START": "@start", "END": "@end",
    "NODES": "nodes", "NODECNT": "total_nodes", "PROCS": "total_cpus", "EXITCODE": "exit_code", "WORK_DIR": "work_dir",
    "DERIVED_EC": "derived_ec", "CONSTRAINTS": "constraints", "STDIN": "std_in", "STDOUT": "std_out",
    "STDERR": "std_err", "LIMIT": "limit", "BATCH": "batch",
}  # fmt: skip


def facts_of(cluster: Cluster, job: Job) -> Facts:
    """All that any of them needs but what `with_names` adds; names of times begin with @. Waits for nothing."""
    info = job_info(cluster, job.with_(completing=0), NEWEST, 0, lambda _: None)  # with all its nodes
    has_run = job.allocation is not None
    alike = "user_id group_id cluster partition account qos nodes work_dir std_in std_out std_err"
    facts = {name: getattr(info, name) for name in (*alike.split(), "array_job_id", "array_task_id")} | {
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
        "exit_code": _exit(job.exit_status),
        "derived_ec": _exit(job.derived_exit_status),
    }
    return {name: "" if value is None else value for name, value in facts.items()}


def with_names(facts: Facts) -> Facts:
    """With those of the user and the group, for which the directory may take its time."""
    user, group = users.user_name(facts["user_id"]), users.group_name(facts["group_id"])
    return facts | {"username": user or "", "groupname": group or ""}


def _exit(status: int) -> str:
    return f"{status >> 8 & 0xFF}:{status & 0x7F}"


def line(facts: Facts) -> str:
    """For jobcomp/filetxt: one, whatever a job is called."""
    times = {
        name: datetime.fromtimestamp(at).isoformat() if at else "unknown" for name, at in facts.items() if "@" in name
    }
    array = "ArrayJobId={array_job_id} ArrayTaskId={array_task_id} ".format_map(facts) if facts["array_job_id"] else ""
    text = _LINE.format_map(facts | times | {"array": array, "nodes": facts["nodes"] or "(null)"})
    return "_".join(text.splitlines()) + "\n"


def environment(facts: Facts) -> dict[str, str]:
    """For jobcomp/script."""
    told = {variable: as_given(str(facts[name])) for variable, name in _VARIABLES.items()}
    return told | {"PATH": "/usr/bin:/bin"}


def document(facts: Facts) -> Facts:
    """For jobcomp/elasticsearch and jobcomp/kafka; times are UTC."""
    times = {name: f"{datetime.fromtimestamp(at, UTC):%Y-%m-%dT%H:%M:%S}" for name, at in facts.items() if "@" in name}
    limit = {"time_limit": 60 * int(facts["limit"])} if facts["limit"].isdigit() else {}
    return facts | times | limit | {"cpu_hours": facts["elapsed"] * facts["total_cpus"] / 3600}

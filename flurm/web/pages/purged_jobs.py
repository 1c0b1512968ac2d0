"""Lookup of finished jobs in accounting, including those that the controller has purged.

The queries are sacct's, made as the logged-in user. The results are converted to ordinary job records.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

from flurm.client.history.accounting import find_first_submissions
from flurm.client.history.recent import recent_jobs_filter
from flurm.config.accounting import accounting_addresses, accounting_backend
from flurm.core.jobs.targets import MAX_ARRAY_TASKS, Target, parse_tasks
from flurm.core.records.bits import as_mask
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.gres import GPU, MILLIGPU
from flurm.core.records.jobs import ArrayTask, Job, JobSpec, Script
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import CPU, MEMORY, NODE
from flurm.net.persistent import connect_to_accounting
from flurm.net.rpc import UnreachableError
from flurm.slurm.array_tasks import format_id_ranges, parse_task_ids
from flurm.slurm.tres import parse_amounts
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages.request import PageError
from protocol.constants import JOB_STATE_BASE, NO_VAL, DbdMessageType
from protocol.dbd_constants import JobCondFlag
from protocol.hostlist import HostlistError, expand
from protocol.job_history import Fold, Selection, Task, find_totals
from protocol.messages import DbJob, DbJobCond, SelectedStep, StepId
from protocol.schema import Record


class FinishedJob(NamedTuple):
    """A finished job, with the total CPU time of its steps and the highest memory use of any step."""

    job: Job
    cpu_s: float = 0.0
    peak_mib: float = 0.0


def fetch_finished_job(user: HttpUser, target: Target) -> FinishedJob | None:
    """Fetch the latest finished job that matches `target`, or None if the user can see none.

    This call blocks. Raises PageError.
    """
    if target.job_id >= NO_VAL:
        return None
    records = _query_target(user, target)
    if (db_job := max(records, key=lambda record: record.submit, default=None)) is None:
        return None
    cpu_s = sum(step.tot_cpu_sec + step.tot_cpu_usec / 1e6 for step in db_job.steps)
    peak = max((parse_amounts(step.stats.tres_usage_in_tot).get(MEMORY, 0) for step in db_job.steps), default=0)
    return FinishedJob(_to_jobs(user, [db_job])[0], cpu_s, max(0, peak) / (1 << 20))


def fetch_jobs_ended_since(user: HttpUser, since_s: int, selection: Selection) -> list[Job]:
    """Fetch at least the selected ones of the user's finished jobs, newest first. This blocks. Raises PageError."""
    return _unfold(user, _query_finished_jobs(user, **recent_jobs_filter(user.uid, since_s, selection)))


def fetch_later_jobs(user: HttpUser, job: Job, job_id: int) -> list[Job]:
    """Fetch the finished jobs that retry or continue `job_id`, of which `job` is a record. Raises PageError."""
    selection = Selection(fold=Fold.TASKS, follows=job_id)
    return _unfold(user, _query_finished_jobs(user, **recent_jobs_filter(job.spec.user_id, job.submit_s, selection)))


def _unfold(user: HttpUser, records: list[DbJob]) -> list[Job]:
    """Return a job for each record or folded task, newest first."""
    jobs = list[Job]()
    for record, job in zip(records, _to_jobs(user, records), strict=True):
        jobs += [_to_task(job, task) for task in totals.tasks] if (totals := find_totals(record)) else [job]
    return sorted(jobs, key=lambda job: (-job.end_s, -job.id))


def _to_task(first: Job, task: Task) -> Job:
    """Return one of the array tasks that a folded record stands for."""
    assert first.array is not None
    return first.with_(
        id=task.job_id, array=ArrayTask(first.array.job_id, task.task_id), submit_s=task.submit_s,
        queued_s=task.submit_s, start_s=(task.start_s or NO_VAL) if first.node_names else 0, end_s=task.end_s,
    )  # fmt: skip


def fetch_finished_tasks(user: HttpUser, array_id: int) -> list[Job]:
    """Fetch the finished tasks of an array. This call blocks. Raises PageError."""
    if array_id >= NO_VAL:
        return []
    selector = SelectedStep(StepId(0, array_id, NO_VAL, NO_VAL), NO_VAL, NO_VAL)
    records = _query_finished_jobs(user, JobCondFlag.NO_STEP, step_list=[selector])
    cluster = user.system.env.published.cluster
    return [_to_job(record, cluster) for record in records if record.array_job_id == array_id]


def _query_target(user: HttpUser, target: Target) -> list[DbJob]:
    """Fetch the accounting records that match a job, array task or heterogeneous job component."""

    def query_task(task_id: int) -> list[DbJob]:
        """Fetch the records of one array task, or of the whole job if `task_id` is NO_VAL."""
        selector = SelectedStep(StepId(0, target.job_id, NO_VAL, NO_VAL), task_id, NO_VAL)
        return _query_finished_jobs(user, JobCondFlag(0), step_list=[selector])

    if target.component is not None:
        return [
            record
            for record in query_task(NO_VAL)
            if (record.het_job_id, record.het_job_offset) == (target.job_id, target.component)
        ]
    if (tasks := target.tasks) is None:
        return [record for record in query_task(NO_VAL) if record.jobid == target.job_id]
    # Arrays can be large, so first try to fetch only this task's own record.
    first = (tasks & -tasks).bit_length() - 1
    return query_task(first) or [record for record in query_task(NO_VAL) if _task_bitmap(record) & tasks]


def _task_bitmap(db_job: DbJob) -> int:
    """Return a record's array tasks as a bitmap. Tasks cancelled while pending share a record."""
    if db_job.array_task_id != NO_VAL:
        return 1 << db_job.array_task_id
    return parse_tasks(format_id_ranges(parse_task_ids(db_job.array_task_str or "")), MAX_ARRAY_TASKS) or 0


def _query_finished_jobs(user: HttpUser, flags: JobCondFlag, **conditions: Any) -> list[DbJob]:
    records = query_jobs(user, flags, **conditions)
    return [record for record in records if JobState.SUSPENDED < record.state & JOB_STATE_BASE <= max(JobState)]


def query_jobs(user: HttpUser, flags: JobCondFlag, **conditions: Any) -> list[DbJob]:
    """Fetch matching job records as `user`, or none if accounting is disabled. Raises PageError."""

    def build_filter(name: str) -> DbJobCond:
        return DbJobCond(cluster_list=[name], flags=flags | JobCondFlag.NO_TRUNC, **conditions)

    return query_accounting(user, DbdMessageType.DBD_GET_JOBS_COND, build_filter)


def query_accounting(user: HttpUser, msg_type: DbdMessageType, build_filter: Callable[[str], Record]) -> list[Any]:
    """Fetch records as `user`, or none without accounting. `build_filter` gets the cluster name. Raises PageError."""
    env = user.system.env
    if accounting_backend(env.config) == "nobody":
        return []
    name = ascii_lower(env.config.cluster_name)
    try:
        with connect_to_accounting(accounting_addresses(env.config), name, user.signer) as connection:
            records = connection.ask(msg_type, build_filter(name)).items or []
    except UnreachableError:
        raise PageError(
            503, "Accounting storage is not responding", "The job history is unavailable until it recovers."
        ) from None
    except PersistentRpcError as error:
        raise PageError(503, "Cannot read the job history from accounting storage", str(error)) from None
    return list(records)


def _to_jobs(user: HttpUser, records: list[DbJob]) -> list[Job]:
    cluster, first_s = user.system.env.published.cluster, find_first_submissions(records, partial(query_jobs, user))
    jobs = (_to_job(record, cluster) for record in records)
    return [job.with_(submit_s=first_s.get((job.id, job.submit_s), job.submit_s)) for job in jobs]


def _to_job(db_job: DbJob, cluster: Cluster) -> Job:
    """Convert an accounting record to a controller job record."""
    tres = parse_amounts(db_job.tres_alloc_str or db_job.tres_req_str)
    nodes = max(1, tres.get(NODE, 1))
    spec = JobSpec(
        user_id=db_job.uid,
        group_id=db_job.gid,
        user_name=db_job.user,
        account=db_job.account,
        features=db_job.constraints,
        reservation=db_job.resv_name,
        min_cpus=tres.get(CPU, 1),
        min_nodes=nodes,
        requeue=False,
        memory_per_node_mib=tres[MEMORY] // nodes if tres.get(MEMORY) else None,
        tres_per_job=",".join(_gpu_requests(tres, nodes, cluster)) or None,
    )
    script = Script(
        db_job.jobname or "",
        submit_line=db_job.submit_line,
        work_dir=db_job.work_dir,
        std_out=db_job.std_out,
        std_err=db_job.std_err,
    )
    names = _node_names(db_job)
    return Job(
        db_job.jobid,
        spec,
        script,
        JobState(db_job.state & JOB_STATE_BASE),
        priority=db_job.priority,
        array=_array_task(db_job),
        partition=db_job.partition or "",
        time_limit_min=None if db_job.timelimit == NO_VAL else db_job.timelimit,
        submit_s=db_job.submit,
        queued_s=db_job.submit,
        start_s=db_job.start if names else 0,
        end_s=db_job.end,
        node_names=names,
        exit_status=db_job.exitcode,
        restarts=db_job.restart_cnt,
    )


def _gpu_requests(tres: dict[int, int], nodes: int, cluster: Cluster) -> Iterator[str]:
    """Yield the requests that give a record's GPUs. A part of a GPU is requested for each node."""
    for name, divisor in ((GPU, 1), (MILLIGPU, nodes)):
        if (row := cluster.registry.tres.get(f"gres/{name}")) and tres.get(row.id):
            yield f"gres:{name}:{tres[row.id] // divisor}"


def _array_task(db_job: DbJob) -> ArrayTask | None:
    """Return the record's array membership, or None if it is not part of an array."""
    if db_job.array_task_id != NO_VAL:
        return ArrayTask(db_job.array_job_id, db_job.array_task_id)
    return ArrayTask(db_job.array_job_id, waiting=as_mask(tasks)) if (tasks := _task_bitmap(db_job)) else None


def _node_names(db_job: DbJob) -> tuple[str, ...]:
    """Expand an accounting record's node list, or return () if it is invalid or the job never ran."""
    try:
        return tuple(expand(db_job.nodes)) if db_job.nodes and db_job.tres_alloc_str else ()
    except HostlistError:
        return ()

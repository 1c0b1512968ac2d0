"""The history query. The controller knows a job's latest runs at once, and accounting keeps all of them for longer."""

from collections import defaultdict
from collections.abc import Collection, Container, Sequence
from datetime import UTC, datetime
from functools import partial
from itertools import islice

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.history import accounting, advice
from flurm.client.history.last_lines import group_by_line, read_last_lines
from flurm.client.history.report import JobHistory, RunInfo, describe_cause, describe_full_disk, exit_code
from flurm.client.history.source import ClientSource, HistorySource
from flurm.client.output.tail import RunOutput, read_run_output
from flurm.client.parallel_queries import start_query
from flurm.core.records.fault_tolerance import JobRun
from flurm.slurm.array_tasks import format_id_ranges
from flurm.slurm.run_records import JobRuns, decode_reply
from flurm.slurm.sanitize import restore_text
from flurm.util.terminal_text import inflect
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.dbd_constants import JobCondFlag
from protocol.errno import Errno
from protocol.extensions import GetJobRuns, encode_request

MAX_RUNS, MAX_EXAMPLES, MAX_LISTED = 20, 3, 10


def history_of_records(records: Sequence[wire.JobInfo], controller: ControllerClient) -> JobHistory:
    """Return the history of the job or array tasks that a client has looked up. Raises RpcError."""
    has_run = [job for job in records if job.job_id and (job.restart_cnt or (jobs.is_finished(job) and job.nodes))]
    if not has_run:
        return JobHistory()
    source, job = ClientSource(controller), min(has_run, key=lambda job: job.job_id)
    if job.array_job_id and len(records) > 1:
        return array_history(source, job.array_job_id, {record.job_id for record in records})
    return job_history(source, job.job_id, job.array_task_id if job.job_id == job.array_job_id else None)


def fetch_runs_of(job: wire.JobInfo, controller: ControllerClient) -> JobRuns | None:
    """Return a job's runs, which are unknown to anyone but its owner and operators. Raises RpcError."""
    task_id = job.array_task_id if job.job_id == job.array_job_id and job.array_task_id != NO_VAL else None
    try:
        return fetch_runs(ClientSource(controller), job.job_id, task_id).get(job.job_id)
    except RpcError as error:
        if error.number != Errno.ESLURM_ACCESS_DENIED:
            raise
        return None


def job_history(source: HistorySource, job_id: int, task_id: int | None = None, *, output: bool = True) -> JobHistory:
    """Return the runs of one job. `task_id` narrows the query for the task that has its array's job ID."""
    job = fetch_runs(source, job_id, task_id).get(job_id)
    if job is None or not job.runs:
        return JobHistory()
    runs = tuple(
        _to_run_info(job, run, read_run_output(source.output, job, run, source.uid) if output else RunOutput())
        for run in job.runs[-MAX_RUNS:]
    )
    summary = (f"The runs before run {runs[0].number} are not shown.",) if runs[0].number > 1 else ()
    texts = (*advice.advise_on_runs(job, runs), *advice.advise_on_nodes(job.runs))
    return JobHistory(summary, runs, tuple(dict.fromkeys(texts)))


def array_history(source: HistorySource, array_id: int, job_ids: Container[int]) -> JobHistory:
    """Summarize the failed runs of an array's tasks with these job IDs, with examples of the common failures."""
    tasks = [job for job in fetch_runs(source, array_id, whole_array=True).values() if job.job_id in job_ids]
    groups: dict[str, list[tuple[JobRuns, JobRun]]] = defaultdict(list)
    for job in sorted(tasks, key=lambda job: job.task_id or 0):
        for run in reversed(job.runs):
            if run.cause.is_failure:
                groups[describe_cause(run.cause, run.exit_status)].append((job, run))
    if not groups:
        return JobHistory()
    runs = [run for job in tasks for run in job.runs]
    ranked = sorted(groups, key=lambda text: -len(groups[text]))
    summary = [f"Failed runs: {sum(map(len, groups.values()))} of {len(runs)}"]
    ended_so = {text: [job for job, run in groups[text] if run is job.runs[-1]] for text in ranked[:MAX_LISTED]}
    lines = read_last_lines(source, (job for alike in ended_so.values() if len(alike) > 1 for job in alike))
    for text, alike in ended_so.items():
        summary.append(f"  {len(groups[text])} {text} ({_list_tasks({job.task_id or 0 for job, _ in groups[text]})})")
        by_line = group_by_line({job.task_id: lines[job.task_id] for job in alike if job.task_id in lines})
        summary += (
            f"    {len(ids)} after: {line} ({_list_tasks(ids)})" for line, ids in islice(by_line.items(), MAX_LISTED)
        )
    nodes = [f"{count} on {name}" for name, count in advice.failures_by_node(runs).most_common()]
    summary.append(f"  By node: {_join_first(', ', nodes)}")
    examples, texts = [], list(advice.advise_on_nodes(runs))
    for job, run in (groups[text][0] for text in ranked[:MAX_EXAMPLES]):
        examples.append(_to_run_info(job, run, read_run_output(source.output, job, run, source.uid)))
        texts += advice.advise_on_runs(job, examples[-1:])
    return JobHistory(tuple(summary), tuple(examples), tuple(dict.fromkeys(texts)))


def _list_tasks(ids: Collection[int]) -> str:
    return f"{inflect('task', len(ids))} {_join_first(',', format_id_ranges(sorted(ids)).split(','))}"


def _join_first(separator: str, items: list[str]) -> str:
    return separator.join(items if len(items) <= MAX_LISTED else [*items[:MAX_LISTED], "..."])


def fetch_runs(
    source: HistorySource, job_id: int, task_id: int | None = None, *, whole_array: bool = False
) -> dict[int, JobRuns]:
    """Return the runs by job ID, preferring the controller's account of a run to that of accounting."""
    selector = wire.SelectedStep(wire.StepId(0, job_id, NO_VAL, NO_VAL), NO_VAL if task_id is None else task_id, NO_VAL)
    flags = JobCondFlag.DUP | JobCondFlag.NO_TRUNC | (JobCondFlag.NO_STEP if whole_array else 0)
    ask_accounting = partial(source.ask_accounting, selector, flags)
    get_records = start_query(source.controller, ask_accounting) if isinstance(source, ClientSource) else ask_accounting
    reply = source.ask_controller(encode_request(GetJobRuns(job_id, whole_array)))
    live = {job.job_id: job for job in decode_reply(reply or "[]")}
    records = get_records()
    stored = accounting.runs_by_job(
        [record for record in records if record.jobid not in live or record.submit >= live[record.jobid].submit_s],
        source.tres_ids,
    )
    for job in live.values():
        for name in ("name", "work_dir", "std_out", "std_err"):
            setattr(job, name, restore_text(getattr(job, name)))
        if job.job_id in stored:
            _add_stored_runs(job, stored[job.job_id])
    return stored | live


def _add_stored_runs(job: JobRuns, stored: JobRuns) -> None:
    """Complete the controller's record with older runs, and with measurements that it does not keep."""
    runs = {run.number: run for run in stored.runs}
    for run in job.runs:
        other = runs.get(run.number, run)
        runs[run.number] = run.with_(peak_memory_bytes=max(run.peak_memory_bytes, other.peak_memory_bytes))
    job.runs = tuple(runs[number] for number in sorted(runs))
    job.gpu_usage = stored.gpu_usage
    job.memory_per_node_mib = job.memory_per_node_mib or stored.memory_per_node_mib
    job.time_limit_min = stored.time_limit_min or job.time_limit_min


def _to_run_info(job: JobRuns, run: JobRun, output: RunOutput) -> RunInfo:
    gpu_percent, gpu_mem_mib = job.gpu_usage.get(run.number, (None, None))
    description = describe_cause(run.cause, run.exit_status, run.failed_nodes)
    description += f": {describe_full_disk(run.full_disk)}" if run.full_disk else ""
    if run.overdrawn_by:
        description = f"failed while job {run.overdrawn_by} exceeded its part of their GPU, and was requeued"
    return RunInfo(
        job=job.display_id,
        number=run.number + 1,
        cause=run.cause.value,
        description=f"{description}: {run.idle_gpus}" if run.idle_gpus else description,
        exit_code=exit_code(run.cause, run.exit_status),
        nodes=run.nodes,
        failed_nodes=run.failed_nodes,
        started=datetime.fromtimestamp(run.start_s, UTC),
        ended=datetime.fromtimestamp(run.end_s, UTC),
        peak_mem_mib=run.peak_memory_bytes >> 20 or None,
        gpu_percent=gpu_percent,
        gpu_mem_mib=gpu_mem_mib,
        output=output.lines,
        output_note=output.note,
    )

"""Draws conclusions from the runs of a job or an array. These functions are pure."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import timedelta

from flurm.client.formatting import format_duration
from flurm.client.history.report import RunInfo
from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.slurm.run_records import JobRuns
from protocol.container_images import START_FAILED_TEXT
from protocol.errno import Errno
from protocol.job_directory import MISSING_DIRECTORY_TEXT, UNPACK_FAILED, find_job_directory
from protocol.venvs import BUILD_FAILED_TEXT, UNREACHABLE_TEXT

NEAR_LIMIT = 0.9
IDLE_GPU_PERCENT, MIN_GPU_TIME = 10, timedelta(minutes=2)
"""A shorter run may spend most of its time starting up."""
_MISSING_PROGRAM = re.compile(
    r"can't open file .*No such file|cannot open .*No such file|\./\S+: (not found|No such file)"
)
"""The error messages of Python and the shells for a missing script."""
_NO_SPACE = re.compile("No space left on device|Disk quota exceeded")
_BY_EXIT_CODE = {
    74: "Exit code 74 usually means that files could not be written to the disk. Check the node's disk and its log.",
    126: "Exit code 126 usually means that a command is not executable. Check its permissions and its #! line.",
    127: "Exit code 127 usually means that a command or shared library was not found. Check PATH and loaded modules.",
    132: "An illegal instruction usually means that the program was built for another CPU type.",
    137: "SIGKILL often comes from the kernel when memory runs out. Try a larger --mem.",
    139: "A segmentation fault is usually a bug in the program, or a stack limit that is too low.",
}


def advise_on_runs(job: JobRuns, runs: Sequence[RunInfo]) -> Iterator[str]:
    """Yield advice on the latest run of each cause, and on the resource use of the last run."""
    for run in {run.cause: run for run in runs}.values():
        if text := _advise_on_cause(job, run):
            yield text
    if text := _advise_on_moved_directory(job):
        yield text
    last, limit_mib = runs[-1], job.memory_per_node_mib
    if last.cause != RunCause.OUT_OF_MEMORY and limit_mib and (last.peak_mem_mib or 0) >= NEAR_LIMIT * limit_mib:
        yield f"Peak memory was {last.peak_mem_mib:,} MiB, and the limit is {limit_mib:,} MiB per node. Raise --mem."
    percent = last.gpu_percent
    is_idle = percent is not None and percent < IDLE_GPU_PERCENT and last.ended - last.started >= MIN_GPU_TIME
    if is_idle and last.cause != RunCause.IDLE_GPUS:
        yield f"The GPUs were {percent}% busy. Check that the program uses them and is not waiting for data."


def _advise_on_cause(job: JobRuns, run: RunInfo) -> str:
    disk = next((each.full_disk for each in job.runs if each.number == run.number - 1), None)
    if disk or (run.cause == RunCause.EXIT and any(map(_NO_SPACE.search, run.output))):
        node = disk.node if disk else run.nodes[0]
        return f"A disk on {node} was full. `flurm clean` and `flurm data list` show what you can delete."
    match run.cause:
        case RunCause.OUT_OF_MEMORY:
            limit = f" of {job.memory_per_node_mib:,} MiB per node" if job.memory_per_node_mib else ""
            peak = f" The highest sample was {run.peak_mem_mib:,} MiB." if run.peak_mem_mib else ""
            return f"The job exceeded its memory limit{limit}.{peak} Raise --mem."
        case RunCause.TIMEOUT:
            limit = f" of {format_duration(60 * job.time_limit_min)}" if job.time_limit_min else ""
            if find_job_directory(job.work_dir or "", job.display_id):
                command = f"`flurm continue {job.display_id} --time TIME`"
                return (
                    f"The time limit{limit} was too short. If the job saves checkpoints, {command} resumes from them."
                )
            return f"The time limit{limit} was too short. Raise --time, or save checkpoints and resume from them."
        case RunCause.STALL:
            period = f" for {format_duration(job.stall_timeout_s)}" if job.stall_timeout_s else ""
            return f"The job showed no progress{period}. If it was working, flush its output or raise --stall-timeout."
        case RunCause.IDLE_GPUS:
            return "The cluster ends jobs with idle GPUs (idle_gpu_timeout). Do long CPU work in a job without GPUs."
        case RunCause.GPU_MEMORY:
            return "The job took GPU memory that other jobs on its GPU had asked for. Raise --gpus or --gpu-mem."
        case RunCause.NODE_FAILURE if not job.retries:
            return (
                "The job lost a node. With --retries, it continues elsewhere from checkpoints in its --sync directory."
            )
        case RunCause.LAUNCH_FAILURE:
            return "The node could not start the job. Ask an administrator to check the node's log and its Prolog."
        case RunCause.EXIT if job.runs[-1].exit_status == Errno.ESLURMD_IO_ERROR:
            return "Check that the node can read --input and can write --output and --error."
        case RunCause.EXIT if text := _advise_on_files(job, run):
            return text
    return _BY_EXIT_CODE.get(run.exit_code or 0, "")


def _advise_on_moved_directory(job: JobRuns) -> str:
    """Return where the files of earlier runs are, if a job with a code snapshot has changed its first node, or ""."""
    if not find_job_directory(job.work_dir or "", job.display_id):
        return ""
    started = (run for run in job.runs if run.nodes and not run.found_no_room)
    first_nodes = [run.nodes[0] for run in started] + ([job.running_on] if job.running_on else [])
    if not (earlier := [name for name in first_nodes if name != first_nodes[-1]]):
        return ""
    return (
        f"The job moved from {earlier[-1]} to {first_nodes[-1]}. Files that were not in its copy or on shared storage "
        f"stayed behind: `flurm cp --node {earlier[-1]} {job.display_id}:FILE .` fetches one."
    )


def _advise_on_files(job: JobRuns, run: RunInfo) -> str:
    """Return advice for a run that failed for lack of its code, or ""."""
    output = "\n".join(run.output)
    if START_FAILED_TEXT in output:
        return "The container did not start. Check the image's name and tag, and your registry login on the node."
    if BUILD_FAILED_TEXT in output:
        if match := re.search(rf"(?m)^flurm: (\S+ {UNREACHABLE_TEXT} .*)", output):
            return f"Node {match[1]}."
        return "uv could not build the job's environment. Its message in the output says what the node lacks."
    if find_job_directory(job.work_dir or "", job.display_id):
        if run.exit_code == UNPACK_FAILED and re.search("--(from|data) ", output):
            return "The job did not get one of its inputs. `flurm retry` submits it again."
        if run.exit_code == UNPACK_FAILED:
            return "The node may have failed to unpack the code. Check the space and permissions of your home there."
        if _MISSING_PROGRAM.search(output):
            return "The job has only the files that --sync sent. Check .gitignore and .flurmignore."
    elif MISSING_DIRECTORY_TEXT in output:
        return f"The job's node lacks {job.work_dir}. Submit with --sync to send your files along, or use --chdir."
    elif _MISSING_PROGRAM.search(output):
        return f"If the node does not share {job.work_dir} with your host, submit with --sync to send your files along."
    return ""


def failures_by_node(runs: Sequence[JobRun]) -> Counter[str]:
    """Count the failed runs on each node. A node failure counts only for the nodes that failed."""
    return Counter(name for run in runs if run.cause.is_failure for name in run.failed_nodes or run.nodes)


def _is_one_outage(runs: Sequence[JobRun]) -> bool:
    """Return whether these runs were all active when they lost a node, as the tasks of an array are."""
    overlap = max(run.start_s for run in runs) < min(run.end_s for run in runs)
    return overlap and all(run.cause is RunCause.NODE_FAILURE for run in runs)


def advise_on_nodes(runs: Sequence[JobRun]) -> Iterator[str]:
    """Yield advice on whether repeated failures follow a node or the job."""
    failed = [run for run in runs if run.cause.is_failure and not run.full_disk]
    if len(failed) <= 1 or _is_one_outage(failed):
        return
    good_nodes = {name for run in runs if run.cause is RunCause.COMPLETED for name in run.nodes}
    common = [name for name, count in failures_by_node(runs).items() if count == len(failed)]
    suspects = [name for name in common if name not in good_nodes]
    results = {(run.cause, run.exit_status) for run in failed}
    if len(suspects) == 1 and good_nodes:
        yield (
            f"Every failed run used {suspects[0]}, and runs succeeded only elsewhere. "
            f"Use --exclude={suspects[0]}, and tell an administrator."
        )
    elif len(suspects) == 1 and failed[-1].cause not in (RunCause.TIMEOUT, RunCause.OUT_OF_MEMORY):
        yield f"Every failed run used {suspects[0]}. If other nodes fit the job, try --exclude={suspects[0]}."
    elif not common and not good_nodes and results == {(RunCause.EXIT, failed[0].exit_status)}:
        yield "The job failed in the same way on different nodes, so more retries are unlikely to help."

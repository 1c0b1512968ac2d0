"""The result of a history query, and its text form."""

from dataclasses import dataclass
from datetime import datetime

from flurm.client.formatting import format_duration
from flurm.core.records.enums import JobState
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.storage import FullDisk
from flurm.core.records.wait_status import describe_signal, split_wait_status
from flurm.slurm.run_records import CAUSE_BY_STATE
from protocol.errno import Errno
from protocol.hostlist import fold
from protocol.sizes import format_size

_DESCRIPTIONS = {
    RunCause.EXIT: "failed",
    RunCause.NODE_FAILURE: "lost a node",
    RunCause.TIMEOUT: "reached the time limit",
    RunCause.OUT_OF_MEMORY: "ran out of memory",
    RunCause.STALL: "stalled",
    RunCause.LAUNCH_FAILURE: "failed to launch",
    RunCause.IDLE_GPUS: "ended for idle GPUs",
    RunCause.GPU_MEMORY: "exceeded its part of a GPU",
}


@dataclass(frozen=True, slots=True)
class RunInfo:
    """One run of a job that has ended.

    Attributes:
        job: The ID of the job or array task, such as `"12"` or `"12_3"`.
        number: The number of the run, counted from 1. This is one more than its `SLURM_RESTART_COUNT`.
        cause: Why the run ended: `"completed"`, `"exit"`, `"node-failure"`, `"timeout"`, `"oom"`, `"stall"`,
            `"launch-failure"`, `"idle-gpus"`, `"gpu-memory"`, `"preempted"`, `"paused"`, `"requeued"` or `"cancelled"`.
        description: The cause in words, such as `"exited with code 3"`.
        exit_code: The script's exit code, or 128 plus its signal. It is `None` if something else ended the run.
        nodes: A tuple of the names of the run's nodes.
        failed_nodes: A tuple of the nodes whose failure ended the run.
        started: The start time, as a `datetime` in UTC.
        ended: The end time.
        peak_mem_mib: The highest memory use of any task, in MiB, or `None` if it was not measured.
        gpu_percent: The average utilization of the run's GPUs, or `None` if it was not measured.
        gpu_mem_mib: The highest GPU memory use, in MiB, or `None` if it was not measured.
        output: A tuple of the run's last lines of output, without control characters.
        output_note: The reason why `output` is empty, the age of the copy that it is from, or an empty string.
    """

    job: str
    number: int
    cause: str
    description: str
    exit_code: int | None
    nodes: tuple[str, ...]
    failed_nodes: tuple[str, ...]
    started: datetime
    ended: datetime
    peak_mem_mib: int | None
    gpu_percent: int | None
    gpu_mem_mib: int | None
    output: tuple[str, ...]
    output_note: str

    def __str__(self) -> str:
        """Describe the run as `flurm why` does."""
        task = f" of task {self.job}" if "_" in self.job else ""
        lines = [
            f"Run {self.number}{task} on {fold(self.nodes)}: {self.description}",
            f"  Started {self.started.astimezone():%Y-%m-%d %H:%M:%S}, {describe_usage(self)}",
            *(f"  | {line}" for line in self.output),
        ]
        return "\n".join([*lines, f"  {self.output_note}"] if self.output_note else lines)


@dataclass(frozen=True, slots=True)
class JobHistory:
    """The ended runs of a job, with advice. `str(history)` is the report that `flurm why` prints.

    Attributes:
        summary: A tuple of lines that count an array's failed runs by cause and by node, or the runs not listed.
        runs: A tuple of `RunInfo` for the last 20 runs, oldest first. For a whole array, it has one example of each of
            the three most common failures.
        advice: A tuple of suggestions.
    """

    summary: tuple[str, ...] = ()
    runs: tuple[RunInfo, ...] = ()
    advice: tuple[str, ...] = ()

    def __str__(self) -> str:
        """Return the report that `flurm why` prints."""
        advice = "\n".join(f"Advice: {text}" for text in self.advice)
        return "\n\n".join(filter(None, ["\n".join(self.summary), *map(str, self.runs), advice]))


def exit_code(cause: RunCause, status: int) -> int | None:
    """Return the shell-style exit code of a run that ended by itself, or else None."""
    if cause not in (RunCause.EXIT, RunCause.COMPLETED) or status == Errno.ESLURMD_IO_ERROR or status > 0xFFFF:
        return None
    code, signal = split_wait_status(status)
    return 128 + signal if signal else code


def describe_cause(cause: RunCause, status: int, failed_nodes: tuple[str, ...] = ()) -> str:
    """Say how a run ended, as in "exited with code 3"."""
    if cause is RunCause.NODE_FAILURE and failed_nodes:
        return f"lost node {fold(failed_nodes)}"
    if cause is RunCause.EXIT and status == Errno.ESLURMD_IO_ERROR:
        return "could not open the input or output files"
    if exit_code(cause, status):
        code, signal = split_wait_status(status)
        return f"ended with signal {signal} ({describe_signal(signal)})" if signal else f"exited with code {code}"
    return _DESCRIPTIONS.get(cause, cause.value)


def describe_full_disk(disk: FullDisk) -> str:
    """Say which disk a run has filled or found full."""
    if not disk.needed_bytes:
        return f"the disk of {disk.path} on {disk.node} was full"
    return f"there was no space for {format_size(disk.needed_bytes)} in {disk.path} on {disk.node}"


def describe_end(state: int, status: int) -> str:
    """Say how a job ended, given its final state and wait status."""
    return "missed the deadline" if state == JobState.DEADLINE else describe_cause(CAUSE_BY_STATE[state], status)


def describe_usage(run: RunInfo) -> str:
    """List a run's duration and its measured use of memory and GPUs."""
    facts = [f"ran for {format_duration(int((run.ended - run.started).total_seconds()))}"]
    facts += [f"peak memory {run.peak_mem_mib:,} MiB"] if run.peak_mem_mib else []
    facts += [f"GPU utilization {run.gpu_percent}%"] if run.gpu_percent is not None else []
    facts += [f"peak GPU memory {run.gpu_mem_mib:,} MiB"] if run.gpu_mem_mib else []
    return ", ".join(facts)

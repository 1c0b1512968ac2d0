"""Works out which part of which output file each run of a job wrote.

A node reports the size of the files when a later run opens them, or a first run with `--open-mode=append`, and the
controller records that as the start of the run's output. With a shared file system, all runs write to one file. Without
one, each node has its own file of that name. Nothing in the configuration tells the two apart, so the nodes are asked
for the status of the file.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from flurm.client.output.paths import expand_job_path
from flurm.core.records.fault_tolerance import RunCause
from flurm.slurm.run_records import JobRuns
from protocol.constants import NO_VAL
from protocol.job_output import FileStatus
from protocol.messages.job_info import JobInfo


@dataclass
class Part:
    """The output of one run on "stdout" or "stderr"."""

    job: JobRuns
    stream: str
    run: int
    """The job's restart count during the run."""
    host: str
    is_latest: bool = False
    """Whether no later run has started."""
    start: int | None = None
    """The size of the file when the run had opened it, if that is recorded."""
    file: int = 0
    """The number of the first run that wrote to the same file."""
    last_host: str | None = None
    """The node of the last run that wrote to the same file."""
    is_path_ambiguous: bool = False
    """Whether another node has a different file of the same name."""

    @property
    def pattern(self) -> str | None:
        """The stream's filename pattern, or None for the default."""
        return self.job.std_err if self.stream == "stderr" else self.job.std_out

    @property
    def path(self) -> Path:
        """The path of the file."""
        return self.expand_path(self.host)

    @property
    def has_lost_host(self) -> bool:
        """Whether the run ended because its first node failed."""
        return any(run.number == self.run and self.host in run.failed_nodes for run in self.job.runs)

    def expand_path(self, host: str) -> Path:
        """Return the path of the file if `%N` stands for `host`."""
        job = self.job
        info = JobInfo(
            job_id=job.job_id, user_id=job.user_id, name=job.name, work_dir=job.work_dir, restart_cnt=self.run,
            array_job_id=job.array_job_id, array_task_id=NO_VAL if job.task_id is None else job.task_id,
        )  # fmt: skip
        return expand_job_path(info, self.pattern, host)


StatusOnHost = Callable[[Part], FileStatus | None]
"""A function that asks a run's own node for the status of its file, and returns None if that fails."""


def batch_hosts(job: JobRuns) -> dict[int, str]:
    """Return the node on which each ended run's script was started, by run number."""
    return {run.number: run.nodes[0] for run in job.runs if run.nodes and run.cause is not RunCause.LAUNCH_FAILURE}


def find_parts(job: JobRuns, stream: str, hosts: Mapping[int, str], status_on_host: StatusOnHost) -> list[Part]:
    """Return the part of each run in `hosts`, oldest first."""
    starts = {run.number + 1: run.stderr_end if stream == "stderr" else run.stdout_end for run in job.runs}
    starts[0] = job.first_start(stream)
    parts = [Part(job, stream, run, host, start=starts.get(run)) for run, host in sorted(hosts.items())]
    parts_by_path: dict[Path, list[Part]] = {}
    for part in parts:
        same_path = parts_by_path.setdefault(part.path, [])
        part.file = _identify_file(part, same_path, status_on_host)
        same_path.append(part)
    for same_path in parts_by_path.values():
        last_hosts = {part.file: part.host for part in same_path}
        for part in same_path:
            part.last_host, part.is_path_ambiguous = last_hosts[part.file], len(last_hosts) > 1
    return parts


def later_starts(parts: Sequence[Part], part: Part) -> list[int | None]:
    """Return the starts of the later runs in the same file. A run that truncated the file has the start 0."""
    return [other.start for other in parts if other.file == part.file and other.run > part.run]


def _identify_file(part: Part, earlier_parts: Sequence[Part], status_on_host: StatusOnHost) -> int:
    """Return the `Part.file` of a run, given the earlier runs that used the same path."""
    for earlier in earlier_parts:
        if earlier.host == part.host:
            return earlier.file
    for file, earlier in {earlier.file: earlier for earlier in earlier_parts}.items():
        if _is_same_file(earlier, part, status_on_host):
            return file
    return part.run


def _is_same_file(earlier: Part, later: Part, status_on_host: StatusOnHost) -> bool:
    """Return whether the nodes of two runs see the same file."""
    if later.start and earlier.has_lost_host:  # A dead node would make the caller wait.
        return True
    before, other = status_on_host(later), status_on_host(earlier)
    if before is None or other is None:
        # The later run's node may have found earlier output. Slurm's slurmd never answers, and needs shared files.
        return bool(later.start) or before == other
    # A running job may write between the requests.
    return before == other or before <= other <= (status_on_host(later) or before)

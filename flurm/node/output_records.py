"""The output locations of this node's batch jobs, for `flurm logs`, and access to them as the user.

The spool has a record of the owner and the output paths of each recent job, which outlives the job. A second record
identifies the files that the job really opened. Reads use the owner's permissions, so a third party (an operator in the
web UI) gets only what the job wrote to those files, or a file that every user may read anyway.
"""

import contextlib
import errno
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from flurm.node import spool
from flurm.node.stepd.task_files import enter_directory, output_open_flags, write_task_error
from flurm.portable.files import make_parent_dirs, sync_files
from flurm.portable.output_file import OutputFile, describe_file, make_os_error, open_output
from protocol.job_output import CHUNK_BYTES

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import BatchPlan, StepPlan


RECORDS_DIR = "outputs"
MAX_RECORDS = 10_000
"""Records are stored by job ID modulo this number, so newer ones replace older ones."""
OUTPUT_SUFFIX = "-output"
"""The end of the label under which `flurm clean` lists the copied output of a job without a directory."""
OPEN_GRACE_S = 5.0
"""This long after its start, a script is assumed to have opened its files, regardless of the file server's clock."""


class RecordNames(NamedTuple):
    """The names under which a job's output is recorded, or copied."""

    recent: str
    """The name that a later job takes over."""
    lasting: str
    """The name for a job with a directory, which is in use until that is deleted."""

    def choose(self, label: str) -> str:
        """Return the one for a copy that `flurm clean` lists under this label."""
        return self.recent if label.endswith(OUTPUT_SUFFIX) else self.lasting


def record_names(job_id: int) -> RecordNames:
    """Return the names of a job's records."""
    return RecordNames(str(job_id % MAX_RECORDS), f"{job_id}-lasting")


def record_paths(spool_dir: Path, plan: BatchPlan) -> None:
    """Record a batch step's owner and output paths in the spool, ignoring errors."""
    record = {name: plan[name] for name in ("name", "job_id", "uid", "user", "gid", "gids", "work_dir", "stdout")}
    record["stderr"] = plan["stderr"] or plan["stdout"]
    names = record_names(plan["job_id"])
    for name in names if "code" in plan.get("run", {}) else [names.recent]:
        _write_record(spool_dir, name, record)


def forget_paths(spool_dir: Path, job_id: int) -> None:
    """Delete the record that a job has because of its directory. Raises OSError."""
    (spool_dir / RECORDS_DIR / record_names(job_id).lasting).unlink(missing_ok=True)


def record_opened(spool_dir: Path, plan: StepPlan, files: dict[str, list[int]]) -> None:
    """Record in the spool which output files a batch script opened.

    `files` maps each stream name to the file's size, inode number, generation, owner and mode.
    """
    _write_record(spool_dir, f"{plan['job_id'] % MAX_RECORDS}.opened", {**files, "name": plan["name"]})


def opened_file(spool_dir: Path, paths: dict[str, Any], stream: str) -> list[int] | None:
    """Return the initial size and identity of the file a batch script opened for a stream, or None.

    `paths` is the job's spooled record of its output paths. The list holds the size, inode number, generation, owner
    and mode.
    """
    record = spool.read_record(spool_dir / RECORDS_DIR, f"{paths['job_id'] % MAX_RECORDS}.opened")
    return record.get(stream) if record and record["name"] == paths.get("name") else None


def _write_record(spool_dir: Path, name: str, record: dict[str, Any]) -> None:
    """Save a record about a job's output files in the spool's "outputs" directory, ignoring errors.

    Nothing is written if that directory belongs to another user.
    """
    with contextlib.suppress(OSError):
        if not _owns_records_dir(spool_dir):
            (spool_dir / RECORDS_DIR).mkdir(0o700)
        spool.write_record(f"{spool_dir}/{RECORDS_DIR}", name, record)


def load_paths(spool_dir: Path, job_id: int) -> dict[str, Any] | None:
    """Return the record of a job's owner and output paths, or None if it has not run here recently."""
    names = record_names(job_id) if _owns_records_dir(spool_dir) else ()
    records = (spool.read_record(spool_dir / RECORDS_DIR, name) for name in names)
    return next((record for record in records if record and record["job_id"] == job_id), None)


def stale_before_ns(spool_dir: Path, paths: dict[str, Any]) -> int:
    """Return a batch job's arrival time if it may not have opened its output yet, and 0 otherwise.

    `paths` is the job's spooled record of its output paths. A file last modified before that time holds an earlier
    job's output and is about to be truncated.
    """
    if opened_file(spool_dir, paths, "stdout") is not None:  # A retry appends to the output of its earlier runs.
        return 0
    step: Path = spool_dir / paths.get("name", "")
    with contextlib.suppress(FileNotFoundError):
        if (step / spool.STATUS).exists() or time.time() - (step / spool.STARTED).stat().st_mtime > OPEN_GRACE_S:
            return 0
    with contextlib.suppress(FileNotFoundError):
        return (step / spool.PLAN).stat().st_mtime_ns
    return 0


def build_read_request(spool_dir: Path, paths: dict[str, Any], stream: str) -> dict[str, Any]:
    """Return what `open_recorded_output` needs for a stream, given the job's spooled record of its output paths."""
    opened, stale_ns = opened_file(spool_dir, paths, stream), stale_before_ns(spool_dir, paths)
    return paths | {"path": paths[stream], "opened": opened, "stale_before_ns": stale_ns}


@contextlib.contextmanager
def open_recorded_output(request: dict[str, Any]) -> Iterator[OutputFile | None]:
    """Open a job's output file, or yield None if it still has an earlier job's output.

    Raises OSError, also for a pipe or device, where reading would consume the data.
    """
    directory = Path.cwd() if enter_directory(request["work_dir"]) else request["work_dir"]
    with open_output(str(Path(directory, request["path"])), request["uid"]) as file:
        is_stale = os.fstat(file.fd).st_mtime_ns < request["stale_before_ns"]
        if file.has_foreign_link and not (is_stale or _is_original(request, file)):
            raise make_os_error(errno.ELOOP)
        yield None if is_stale else file


def _is_original(request: dict[str, Any], file: OutputFile) -> bool:
    return describe_file(file.fd)[1:] == (request.get("opened") or [0])[1:]


def read_output_chunk(request: dict[str, Any], block_fd: int) -> None:
    """Copy a chunk of a job's output file, or its modification time and size, to `block_fd`. Raises OSError."""
    with open_recorded_output(request) as file:
        if file is None:
            return
        status, hidden_bytes = os.fstat(file.fd), 0
        if request.get("for_third_party") and not file.is_public:
            if not _is_original(request, file):
                raise make_os_error(errno.EPERM)
            hidden_bytes = request["opened"][0]  # The job may have been made to append to a private file.
        if request.get("needs_sync"):  # The reader may take the job's end for final.
            sync_files([file.fd])
        if request.get("for_status"):
            os.write(block_fd, b"%d %d" % (status.st_mtime_ns, max(0, status.st_size - hidden_bytes)))
        else:
            os.write(block_fd, os.pread(file.fd, CHUNK_BYTES, hidden_bytes + request["offset"]))


def build_append_error_request(plan: BatchPlan, text: str) -> dict[str, Any]:
    """Build the file operation that appends a message to the stderr of a batch step that will not start."""
    request = {name: plan[name] for name in ("uid", "gid", "gids", "umask", "work_dir")}
    request["requires_work_dir"] = plan.get("programs", {}).get("requires_work_dir", False)
    return request | {"do": "complain", "path": plan["stderr"] or plan["stdout"], "text": text}


def append_error(request: dict[str, Any], block_fd: int) -> None:
    """Append an error message to a job's output file. Raises OSError.

    The file is never truncated, because the job's next run may be writing to it.
    """
    is_missing = bool(enter_directory(request["work_dir"]))
    if not (is_missing and request.get("requires_work_dir")):  # The next job would run in the empty directory.
        make_parent_dirs(request["path"])
    fd = os.open(request["path"], output_open_flags(append=True) | os.O_NONBLOCK | os.O_NOCTTY, 0o666)
    write_task_error(fd, request["text"], "slurmstepd")


def _owns_records_dir(spool_dir: Path) -> bool:
    """Return whether the spool's directory of job output records belongs to this process's user.

    A record determines which user reads a file, so records from a previous owner of the spool are not trusted.
    """
    try:
        return os.lstat(f"{spool_dir}/{RECORDS_DIR}").st_uid == os.geteuid()
    except FileNotFoundError:
        return False

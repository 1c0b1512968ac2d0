"""Incremental reading of a batch job's output.

Output is fetched from the node that runs the script. Slurm's slurmd cannot serve it, so the file is then read locally,
which requires a shared file system. Root reads it with the permissions of the job's owner.
"""

from __future__ import annotations

import errno
import os
import pwd
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from flurm.client import federation, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.nodes import fetch_node
from flurm.client.output.paths import expand_job_path
from flurm.client.steps.node_client import NodeClient
from flurm.portable import output_file
from flurm.slurm.state_names import format_node_state
from protocol import messages as wire
from protocol.constants import NO_VAL, JobState, JobStateFlag, MessageType, OpenMode
from protocol.errno import Errno
from protocol.fault_tolerance import reported_options
from protocol.job_output import CHUNK_BYTES, JobOutputRequest

__all__ = [
    "STREAMS",
    "OutputMissingError",
    "OutputReader",
    "describe_unreachable",
    "is_configuring",
    "job_streams",
    "open_failure_message",
    "stream_path",
]

OVERLAP_BYTES = 256
"""The number of bytes reread with each chunk to detect that the file was truncated."""
STREAMS = ("stdout", "stderr")
_KILL_WAIT_S = 0.2
_NOT_STARTED_ERRORS = (errno.ENOENT, Errno.ESLURM_INVALID_JOB_ID)
"""Errors that flurmd returns before a job has started writing."""
_NO_OUTPUT_ERRORS = (*_NOT_STARTED_ERRORS, errno.ENOTDIR)
"""Errors that may mean there is no output. slurmd always returns ENOTDIR."""
_PERMANENT_ERRORS: dict[int, str] = {
    errno.ELOOP: output_file.FOREIGN_LINK,
    errno.ENOTDIR: "Slurm's slurmd cannot serve job output",
    Errno.ESLURM_USER_ID_MISSING: "the job belongs to another user",
}
"""Messages for errors after which the node will never serve the output."""


class OutputMissingError(CommandError):
    """The job's output file does not exist, for example because the job deleted it or never started."""

    def __init__(self, text: str, job: wire.JobInfo) -> None:
        """Store the error message and the record of the job whose output file is missing."""
        super().__init__(text)
        self.job = job


class OutputReader:
    """An incremental reader of a job's stdout and stderr files.

    Reading starts over when the job is requeued or a file is truncated, as by `echo > /dev/stderr`. If `submission`, a
    job about to be submitted, appends to its files, their current local contents are skipped, as is output already read
    in earlier runs. The runs of a job with --retries, and all runs without a slurm.conf, also append.
    """

    def __init__(self, controller: ControllerClient, submission: wire.JobDescription | None = None) -> None:
        """Prepare to read a batch job's stdout and stderr incrementally.

        If `submission`, a job about to be submitted, appends to its files, their current local contents will be
        skipped.
        """
        self._controller = controller
        self.run: int | None = None
        """The restart count of the run that is being read."""
        self.unreachable_node: str | None = None
        """The run's node, if it did not answer the latest request."""
        self._reads_locally = True
        self._positions = dict.fromkeys(STREAMS, (0, b""))
        """By stream, the offset and content of the last bytes read."""
        self._node_serves_output = False
        self._nodes = NodeClient(controller, [])
        default_mode = OpenMode.APPEND if submission and controller.config.job_file_append else OpenMode.TRUNCATE
        self._appends = submission is not None and (submission.open_mode or default_mode) == OpenMode.APPEND
        self._initial_positions = (
            _existing_file_tails(submission) if submission and self._appends and not controller.is_remote_login else {}
        )
        """Like `_positions`, for the content that preceded this run."""

    def read_new(
        self, job: wire.JobInfo, stream: str, *, must_exist: bool, confirm: Callable[[], None] = lambda: None
    ) -> Iterator[bytes]:
        """Yield what the job has written to `stream` ("stdout" or "stderr") since the last call.

        Yields nothing for stderr if it shares the stdout file. A missing file raises CommandError if `must_exist` is
        set. `confirm` is called before a changed file takes effect, and may raise to prevent that.
        """
        if jobs.is_pending(job) or is_configuring(job) or stream not in job_streams(job):
            return
        if not job.batch_host:
            if must_exist and self._sibling_client(job) is not None:
                raise CommandError(
                    f"cluster {job.cluster} did not report which node ran job {job.job_id}; its output file is "
                    f"{stream_path(job, stream)}"
                )
            return
        if reason := open_failure_message(job):
            raise CommandError(f"job {jobs.format_job_id(job)}: {reason}")
        self._enter_run(job)
        if stream in self._initial_positions:
            # flurmd does not serve an old file while the job starts.
            if not self._read_chunk(job, stream, 0, must_exist)[0]:
                return
            self._positions[stream] = self._initial_positions.pop(stream)
        while True:
            offset, tail = self._positions[stream]
            chunk, is_current = self._read_chunk(job, stream, offset, must_exist)
            if chunk != tail:
                confirm()
            if is_current and not chunk.startswith(tail):
                self._positions[stream] = 0, b""
            elif len(chunk) > len(tail):
                self._positions[stream] = offset + max(0, len(chunk) - OVERLAP_BYTES), chunk[-OVERLAP_BYTES:]
                yield chunk[len(tail) :]
            else:
                return

    def offset(self, stream: str) -> int:
        """Return the offset in its file up to which a stream has been read."""
        offset, tail = self._initial_positions.get(stream) or self._positions[stream]
        return offset + len(tail)

    def seek(self, job: wire.JobInfo, stream: str, position: tuple[int, bytes], *, reads_locally: bool) -> None:
        """Continue with the run of `job`, after the bytes whose offset and content `position` gives.

        Unless `reads_locally` is set, a local file is no substitute for that on the run's node.
        """
        self._enter_run(job)
        self._initial_positions.pop(stream, None)
        self._positions[stream], self._reads_locally = position, reads_locally

    def _enter_run(self, job: wire.JobInfo) -> None:
        """Turn to the node and the files of the job's current run, if it is a new one."""
        if self.run != job.restart_cnt:
            appends = self._appends or (self.run is not None and self._keeps_output(job))
            self._initial_positions = self._positions | self._initial_positions if appends else {}
            self.run, self._positions = job.restart_cnt, dict.fromkeys(STREAMS, (0, b""))
            self._nodes = NodeClient(self._sibling_client(job) or self._controller, [job.batch_host or ""])
            self._reads_locally = True

    def _keeps_output(self, job: wire.JobInfo) -> bool:
        """Return whether a later run of the job appends by default. If it truncates, the overlap check notices."""
        return has_retries(job) or self._controller.config.slurm_conf is None

    def _sibling_client(self, job: wire.JobInfo) -> ControllerClient | None:
        """Return a client for the other federation cluster that runs the job, or None."""
        return federation.find_sibling(job.cluster, self._controller) if federation.is_federated(job.job_id) else None

    def _read_chunk(self, job: wire.JobInfo, stream: str, offset: int, must_exist: bool) -> tuple[bytes, bool]:
        """Read job output from the batch node, or else locally, and return (data, is up to date).

        The local view of the file may lag behind what the node has already served. An unreadable file raises
        CommandError if `must_exist` is set or access to another user's output is denied.
        """
        (node,) = self._nodes.names
        request = wire.ForwardData(JobOutputRequest(job.job_id, stream, offset).address)
        response = self._nodes.request(node, MessageType.REQUEST_FORWARD_DATA, request)
        code = response.number if isinstance(response, RpcError) else 0
        if code == Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR and isinstance(response, RpcError) and response.message:
            # No gateway has asked the node, so this is a controller's outage.
            raise RpcError(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR, response.message)
        self.unreachable_node = node if code == Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR else None
        if isinstance(response, wire.ForwardData):
            self._node_serves_output = True
            return response.data, True
        path = stream_path(job, stream, self._nodes)
        if code == errno.ESPIPE or (code in _NOT_STARTED_ERRORS and not must_exist):
            return b"", False
        try:
            if self._controller.is_remote_login:
                raise FileNotFoundError(errno.ENOENT, "this host is outside the cluster")
            if not self._reads_locally:
                raise FileNotFoundError(errno.ENOENT, "the nodes do not share this file")
            return read_locally(job, path, offset)[1], not self._node_serves_output
        except OSError as error:
            if error.errno == errno.ESPIPE:  # The output goes to a pipe or to a device such as /dev/null.
                return b"", False
            if must_exist and self.unreachable_node and error.errno == errno.ENOENT:
                place = f"{path} on {describe_unreachable(self._controller, node)}"
                raise CommandError(f"the output of job {jobs.format_job_id(job)} is in {place}") from error
            is_forbidden = (
                isinstance(error, PermissionError) and code in _PERMANENT_ERRORS and job.user_id != os.getuid()
            )
            if must_exist or is_forbidden:
                node_error = response if code == error.errno else _PERMANENT_ERRORS.get(code, response)
                text = f"cannot read {path} from node {node} ({node_error}) or locally ({error.strerror})"
                if (
                    jobs.base_state(job) == JobState.CANCELLED
                    and error.errno == errno.ENOENT
                    and code in _NO_OUTPUT_ERRORS
                ):
                    reason = f"job {jobs.format_job_id(job)} was cancelled, possibly before its script started"
                    text = f"no output file found at {path}" if code in _NOT_STARTED_ERRORS else text
                    raise OutputMissingError(f"{reason}: {text}", job) from error
                raise (OutputMissingError(text, job) if code == errno.ENOENT else CommandError(text)) from error
        return b"", False


def describe_unreachable(controller: ControllerClient, name: str) -> str:
    """Name a node that does not answer, with its state if the controller tells it."""
    state = ""
    with suppress(RpcError):
        state = f" (state {format_node_state(fetch_node(controller, name).node_state).lower()})"
    return f"node {name}, which is off or unreachable{state}"


def job_streams(job: wire.JobInfo) -> tuple[str, ...]:
    """Return the names of the job's streams that have a file of their own."""
    return STREAMS[: 1 if job.std_err in (None, job.std_out) else 2]


def open_failure_message(job: wire.JobInfo) -> str:
    """Explain that the script never ran because its files could not be opened, or return "" otherwise."""
    if job.exit_code != Errno.ESLURMD_IO_ERROR or not jobs.is_finished(job):
        return ""
    files = [f"write {path}" for path in dict.fromkeys(stream_path(job, stream) for stream in job_streams(job))]
    files += [f"read {job.std_in}"] if job.std_in not in (None, os.devnull) else []
    return f"the batch script did not run: node {job.batch_host} could not {' or '.join(files)}"


def has_retries(job: wire.JobInfo) -> bool:
    """Return whether the job has --retries, so that each run appends to the output of the earlier ones."""
    return bool(re.match("--retries=[1-9]", reported_options(job.system_comment) or ""))


def is_configuring(job: wire.JobInfo) -> bool:
    """Return whether the job has an allocation and is waiting for its nodes to boot."""
    return bool(job.job_state & JobStateFlag.CONFIGURING) and not jobs.is_finished(job)


def stream_path(job: wire.JobInfo, stream: str, nodes: NodeClient | None = None) -> Path:
    """Return the path of a job's stdout or stderr. With `nodes`, `%N` may expand to the first hostname."""
    pattern = job.std_err if stream == "stderr" else job.std_out
    by_node = expand_job_path(job, pattern, job.batch_host)
    if not nodes or not re.search("%[0-9]*N", pattern or ""):
        return by_node
    by_host = expand_job_path(job, pattern, nodes.first_host)
    # slurmd 26.05 expands %N to the node name, and 24.11 to the hostname.
    return by_node if os.access(by_node, os.F_OK) else by_host


def _existing_file_tails(submission: wire.JobDescription) -> dict[str, tuple[int, bytes]]:
    """Return the offset and content of the last bytes of a new job's existing output files.

    The keys are "stdout" and "stderr". A filename pattern that contains the job ID or node name matches no file.
    """
    uid = os.geteuid() if submission.user_id == NO_VAL else submission.user_id
    gid = os.getegid() if submission.group_id == NO_VAL else submission.group_id
    job = wire.JobInfo(
        user_id=uid, group_id=gid, name=submission.name, work_dir=submission.work_dir, array_task_id=NO_VAL
    )
    tails = {}
    for stream, pattern in zip(STREAMS, (submission.std_out, submission.std_err), strict=True):
        with suppress(OSError):
            if pattern:
                tails[stream] = read_locally(job, expand_job_path(job, pattern, None), -OVERLAP_BYTES)
    return tails


def read_locally(job: wire.JobInfo, path: Path, offset: int, timeout_s: float | None = None) -> tuple[int, bytes]:
    """Read a chunk of a local file and return (offset, data). Raises OSError, or TimeoutError after `timeout_s`.

    Root reads it in a subprocess that runs as the job's owner. A timeout needs a subprocess too, because a thread that
    waits for a file system can keep its process from exiting.
    """
    name, reads_as_owner = str(path.absolute()), os.geteuid() == 0 and job.user_id != 0
    if not reads_as_owner and timeout_s is None:
        return output_file.read(name, job.user_id, offset, CHUNK_BYTES)
    numbers = offset, CHUNK_BYTES, job.user_id, *(_owner_gids(job) if reads_as_owner else ())
    command = [sys.executable, "-I", "-S", output_file.__file__, name, *map(str, numbers)]
    reader = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    try:
        output, _ = reader.communicate(timeout=timeout_s)
    except subprocess.TimeoutExpired:
        raise output_file.make_os_error(errno.ETIMEDOUT) from None
    finally:
        if reader.returncode is None:
            reader.kill()
            with suppress(subprocess.TimeoutExpired):  # Some file systems do not let even SIGKILL end the wait.
                reader.communicate(timeout=_KILL_WAIT_S)
    if reader.returncode:
        raise output_file.make_os_error(reader.returncode if reader.returncode > 0 else errno.EINTR)
    position, _, data = output.partition(b"\n")
    return int(position), data


def _owner_gids(job: wire.JobInfo) -> list[int]:
    """Return the job's group, followed by the supplementary groups of its owner."""
    try:
        return [job.group_id, *os.getgrouplist(pwd.getpwuid(job.user_id).pw_name, job.group_id)]
    except KeyError:
        return [job.group_id]

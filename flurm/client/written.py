"""What a batch job has written, piece by piece.

Output is fetched from the node that runs the script. Slurm's slurmd gives none: then the file is read here, which
takes a file system that both share. Root reads it with the permissions of the job's owner.
"""

from __future__ import annotations

import errno
import os
import pwd
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from flurm.client import federation, jobs
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.job_files import file_of
from flurm.client.steps.nodes import Nodes
from flurm.node import output_file
from flurm.node.outputs import PIECE
from protocol import messages as wire
from protocol.constants import NO_VAL, JobState, JobStateFlag, MessageType, OpenMode
from protocol.errno import Errno
from protocol.job_output import OutputPiece

__all__ = ["STREAMS", "Output", "Removed", "is_configuring", "path_of", "unopened"]

OVERLAP = 256
"""So many bytes of a file are read again with each piece, to notice that it was begun anew."""
STREAMS = ("stdout", "stderr")
_NOT_YET = (errno.ENOENT, Errno.ESLURM_INVALID_JOB_ID)
"""What flurmd says before a job has begun to write."""
_MAY_HAVE_NONE = (*_NOT_YET, errno.ENOTDIR)
"""The same, or what slurmd always says."""
_NEVER: dict[int, str] = {
    errno.ELOOP: output_file.FOREIGN_LINK,
    errno.ENOTDIR: "Slurm's slurmd cannot serve job output",
    Errno.ESLURM_USER_ID_MISSING: "the job belongs to another user",
}
"""What a node says that will give none of it later either."""


class Removed(CommandError):
    """The file of a job's output is not there, as when the job has cleaned its directory, or never began."""

    def __init__(self, text: str, job: wire.JobInfo) -> None:
        super().__init__(text)
        self.job = job


class Output:
    """The files of a job, and how far each was read. A job that is run again is read from its beginning, and so is a
    file that was cut off, as `echo > /dev/stderr` does.

    Where a `coming` job, which is yet to be submitted, appends to its files, what they hold here now is left out, and
    so is in each run what was read in those before.
    """

    def __init__(self, controller: Controller, coming: wire.JobDescription | None = None) -> None:
        self._controller = controller
        self._run: int | None = None
        self._read = dict.fromkeys(STREAMS, (0, b""))
        """Where the last bytes that were read begin, and these."""
        self._node_gives = False
        self._nodes = Nodes(controller, [])
        usual = OpenMode.APPEND if coming and controller.config.job_file_append else OpenMode.TRUNCATE
        self._appends = coming is not None and (coming.open_mode or usual) == OpenMode.APPEND
        self._held = _ends_of_files(coming) if coming and self._appends else {}
        """As `_read`, of what was there before this run."""

    def news(self, job: wire.JobInfo, stream: str, *, must: bool) -> Iterator[bytes]:
        """What is new of a stream that has a file of its own.

        The file may be yet to come; where it `must` be there, raises CommandError.
        """
        if jobs.is_pending(job) or is_configuring(job) or (stream == "stderr" and job.std_err in (None, job.std_out)):
            return
        if not job.batch_host:
            if must and self._sibling(job) is not None:
                raise CommandError(
                    f"cluster {job.cluster} did not report which node ran job {job.job_id}; its output file is "
                    f"{path_of(job, stream)}"
                )
            return
        if why := unopened(job):
            raise CommandError(f"job {jobs.job_id_text(job)}: {why}")
        if self._run != job.restart_cnt:
            self._held = self._read | self._held if self._appends else {}
            self._run, self._read = job.restart_cnt, dict.fromkeys(STREAMS, (0, b""))
            self._nodes = Nodes(self._sibling(job) or self._controller, [job.batch_host])
        if stream in self._held:
            if not self._piece(job, stream, 0, must)[0]:  # flurmd gives nothing of an old file while the job begins
                return
            self._read[stream] = self._held.pop(stream)
        while True:
            offset, last = self._read[stream]
            piece, is_sure = self._piece(job, stream, offset, must)
            if is_sure and not piece.startswith(last):
                self._read[stream] = 0, b""
            elif len(piece) > len(last):
                self._read[stream] = offset + max(0, len(piece) - OVERLAP), piece[-OVERLAP:]
                yield piece[len(last) :]
            else:
                return

    def _sibling(self, job: wire.JobInfo) -> Controller | None:
        return federation.member(job.cluster, self._controller) if federation.is_federated(job.job_id) else None

    def _piece(self, job: wire.JobInfo, stream: str, offset: int, must: bool) -> tuple[bytes, bool]:
        """And whether that is how the file is now: what is seen of it here may lag behind what the node has given."""
        (node,) = self._nodes.names
        asked = wire.ForwardData(OutputPiece(job.job_id, stream, offset).address)
        answer = self._nodes.ask(node, MessageType.REQUEST_FORWARD_DATA, asked)
        if isinstance(answer, wire.ForwardData):
            self._node_gives = True
            return answer.data, True
        path = path_of(job, stream, self._nodes)
        if isinstance(answer, Refused) and answer.number in (errno.ESPIPE, *(() if must else _NOT_YET)):
            return b"", False
        try:
            return _read_locally(job, path, offset)[1], not self._node_gives
        except OSError as error:
            if error.errno == errno.ESPIPE:  # The output goes to a pipe or to a device such as /dev/null.
                return b"", False
            number = answer.number if isinstance(answer, Refused) else 0
            is_secret = isinstance(error, PermissionError) and number in _NEVER and job.user_id != os.getuid()
            if must or is_secret:
                said = answer if number == error.errno else _NEVER.get(number, answer)
                text = f"cannot read {path} from node {node} ({said}) or locally ({error.strerror})"
                if jobs.base(job) == JobState.CANCELLED and error.errno == errno.ENOENT and number in _MAY_HAVE_NONE:
                    why = f"job {jobs.job_id_text(job)} was cancelled, possibly before its script started"
                    text = f"no output file found at {path}" if number in _NOT_YET else text
                    raise Removed(f"{why}: {text}", job) from error
                raise (Removed(text, job) if number == errno.ENOENT else CommandError(text)) from error
        return b"", False


def unopened(job: wire.JobInfo) -> str:
    """What to say of a job whose script never ran, because its node could not open its files; else nothing."""
    if job.exit_code != Errno.ESLURMD_IO_ERROR or not jobs.is_over(job):
        return ""
    streams = STREAMS[: 1 if job.std_err in (None, job.std_out) else 2]
    files = [f"write {path}" for path in dict.fromkeys(path_of(job, stream) for stream in streams)]
    files += [f"read {job.std_in}"] if job.std_in not in (None, os.devnull) else []
    return f"the batch script did not run: node {job.batch_host} could not {' or '.join(files)}"


def is_configuring(job: wire.JobInfo) -> bool:
    """Whether it has nodes, and waits for them to come up."""
    return bool(job.job_state & JobStateFlag.CONFIGURING) and not jobs.is_over(job)


def path_of(job: wire.JobInfo, stream: str, nodes: Nodes | None = None) -> Path:
    """The file of a stream; with `nodes`, `%N` may be their first host."""
    pattern = job.std_err if stream == "stderr" else job.std_out
    by_node = file_of(job, pattern, job.batch_host)
    if not nodes or not re.search("%[0-9]*N", pattern or ""):
        return by_node
    by_host = file_of(job, pattern, nodes.first_host)
    # slurmd 26.05 takes the node's name for %N, 24.11 the host's
    return by_node if os.access(by_node, os.F_OK) else by_host


def _ends_of_files(coming: wire.JobDescription) -> dict[str, tuple[int, bytes]]:
    """By stream, where the last bytes of its file begin, and these. A name with the job's id or node finds none."""
    uid = os.geteuid() if coming.user_id == NO_VAL else coming.user_id
    gid = os.getegid() if coming.group_id == NO_VAL else coming.group_id
    job = wire.JobInfo(user_id=uid, group_id=gid, name=coming.name, work_dir=coming.work_dir, array_task_id=NO_VAL)
    ends = {}
    for stream, pattern in zip(STREAMS, (coming.std_out, coming.std_err), strict=True):
        with suppress(OSError):
            if pattern:
                ends[stream] = _read_locally(job, file_of(job, pattern, None), -OVERLAP)
    return ends


def _read_locally(job: wire.JobInfo, path: Path, offset: int) -> tuple[int, bytes]:
    """Call `output_file.read`; for root, in a process that has become the job's owner. Raises OSError."""
    name = str(path.absolute())
    if os.geteuid() != 0 or job.user_id == 0:
        return output_file.read(name, job.user_id, offset, PIECE)
    try:
        groups = os.getgrouplist(pwd.getpwuid(job.user_id).pw_name, job.group_id)
    except KeyError:
        groups = []
    numbers = offset, PIECE, job.user_id, job.group_id, *groups
    command = [sys.executable, "-I", "-S", output_file.__file__, name, *map(str, numbers)]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if done.returncode:
        raise output_file.error(done.returncode if done.returncode > 0 else errno.EINTR)
    position, _, data = done.stdout.partition(b"\n")
    return int(position), data

"""The sources of job output of a command or a Python program: the nodes, and the file system of its own host.

Slurm's slurmd cannot serve output, so its jobs need a shared file system. Root reads that as the job's owner.
"""

import errno
import os
import pwd
import re
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from pathlib import Path

from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.nodes import find_holders
from flurm.client.output import task_outputs
from flurm.client.output.parts import Part
from flurm.client.output.sources import NODE_UNREACHABLE, Chunk, SourceError, Sources
from flurm.client.read_ahead import ReadAhead
from flurm.client.steps.node_client import NodeClient
from flurm.portable import output_file
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.job_output import CHUNK_BYTES
from protocol.messages import ForwardData
from protocol.schema import Record

ENDED_RUN_TIMEOUT_S = 5.0
"""The time that a node or a local file system has for one read of an ended run's output."""
_KILL_WAIT_S = 0.2


def client_sources(
    controller: ControllerClient, timeout_s: float | None = None, ahead: ReadAhead | None = None
) -> Sources:
    """Return the sources of this process. With `timeout_s`, one that takes longer for a read is not used again.

    Reads raise RpcError if the nodes are reached through a gateway and none is available.
    """

    @cache
    def client_of(name: str) -> NodeClient:
        return NodeClient(controller, [name], timeout_s=timeout_s)

    def call_node(name: str, msg_type: MessageType, request: Record) -> Record | int:
        known = task_outputs.answer(ahead, name, request) if ahead and isinstance(request, ForwardData) else None
        reply = client_of(name).request(name, msg_type, request) if known is None else known
        if not isinstance(reply, RpcError):
            return reply
        if reply.number == NODE_UNREACHABLE and reply.message:  # No gateway has asked the node.
            raise RpcError(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR, reply.message)
        return reply.number

    local = _LocalSource(controller.is_remote_login, lambda name: client_of(name).first_host, timeout_s)
    holders_of = ahead.holders if ahead else partial(find_holders, controller)
    return Sources(call_node, local, retries=timeout_s is None, find_holders=holders_of)


class _LocalSource:
    """This host's file system, which may be shared with the nodes."""

    def __init__(self, is_outside_cluster: bool, hostname_of: Callable[[str], str], timeout_s: float | None) -> None:
        self._is_outside_cluster, self._hostname_of, self._timeout_s = is_outside_cluster, hostname_of, timeout_s
        self._has_timed_out = False

    def read(self, part: Part, offset: int) -> Chunk:
        return self._read_part(part, offset, CHUNK_BYTES)[1]

    def size(self, part: Part) -> int:
        position, last_byte = self._read_part(part, -1, 1)
        return position + len(last_byte.data)

    def _read_part(self, part: Part, offset: int, length: int) -> tuple[int, Chunk]:
        if self._is_outside_cluster:
            raise SourceError(errno.ENOENT, None, "this host is outside the cluster")
        if part.is_path_ambiguous:
            raise SourceError(errno.ENOENT, None, "the nodes do not share this file")
        try:
            return self._read_path(part, part.path, offset, length)
        except SourceError as error:
            if error.number != errno.ENOENT or not re.search("%[0-9]*N", part.pattern or ""):
                raise
        # slurmd 26.05 expands %N to the node name, and 24.11 to the hostname.
        return self._read_path(part, part.expand_path(self._hostname_of(part.host)), offset, length)

    def _read_path(self, part: Part, path: Path, offset: int, length: int) -> tuple[int, Chunk]:
        if self._has_timed_out:
            raise SourceError(errno.ETIMEDOUT, None, os.strerror(errno.ETIMEDOUT))
        try:
            position, data = read_locally(path, part.job.user_id, part.job.group_id, offset, length, self._timeout_s)
        except OSError as error:
            self._has_timed_out = error.errno == errno.ETIMEDOUT and self._timeout_s is not None
            raise SourceError(error.errno or errno.EIO, None, error.strerror) from error
        return position, Chunk(data, path)


def read_locally(
    path: Path, uid: int, gid: int, offset: int, length: int, timeout_s: float | None = None
) -> tuple[int, bytes]:
    """Read the output file of a job of user `uid`, and return the position and the data. Raises OSError.

    A negative offset counts from the end. Root reads in a subprocess that runs as the job's owner. A timeout needs a
    subprocess too, because a thread that waits for a file system can keep its process from exiting.
    """
    name, reads_as_owner = str(path.absolute()), os.geteuid() == 0 and uid != 0
    if not reads_as_owner and timeout_s is None:
        return output_file.read(name, uid, offset, length)
    numbers = offset, length, uid, *(_groups_of(uid, gid) if reads_as_owner else ())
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


def _groups_of(uid: int, gid: int) -> list[int]:
    """Return a job's group, followed by the supplementary groups of its owner."""
    try:
        return [gid, *os.getgrouplist(pwd.getpwuid(uid).pw_name, gid)]
    except KeyError:
        return [gid]

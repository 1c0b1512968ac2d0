"""The RPCs that the driver sends to the first controller itself, which is much cheaper than running a client."""

import asyncio
import contextlib
import errno
import signal
import socket
import time
from pathlib import Path
from typing import NamedTuple

from bench.site_load.processes import SiteError
from bench.site_load.site import CONTROLLER_PORT, FIRST_UID, USERS_GID
from bench.site_load.workload import Job
from protocol import messages as wire
from protocol.auth import MungeKey, Signer
from protocol.codec import decode_body, encode_body
from protocol.constants import NO_VAL, NO_VAL16, MessageType, StepFlag, TaskDistribution
from protocol.errno import Errno
from protocol.frame import Frame, decode_frame, encode_frame
from protocol.schema import Record
from protocol.versions import Version

VERSION = Version.V22_05
_TRY_AGAIN = (errno.EAGAIN, Errno.ESLURM_IN_STANDBY_MODE, Errno.ESLURM_IN_STANDBY_USE_BACKUP)


class Request(NamedTuple):
    """A request with an encoded body. Each attempt to send it needs a new credential."""

    msg_type: MessageType
    body: bytes
    uid: int = 0

    @classmethod
    def of(cls, msg_type: MessageType, record: Record, uid: int = 0) -> Request:
        """Encode a record."""
        return cls(msg_type, encode_body(msg_type, record, VERSION), uid)


def submission(job: Job, after: int = 0) -> Request:
    """Return the request of sbatch, with a dependency on the job `after` if given."""
    return Request.of(MessageType.REQUEST_SUBMIT_BATCH_JOB, job.description(after), FIRST_UID + job.user)


def cancellation(job_id: int, user: int) -> Request:
    """Return the request of `scancel JOB_ID`."""
    no_step = wire.StepId(job_id=NO_VAL, step_id=NO_VAL, step_het_comp=NO_VAL)
    record = wire.KillStep(step_id=no_step, sjob_id=str(job_id), signal=signal.SIGKILL)
    return Request.of(MessageType.REQUEST_KILL_JOB, record, FIRST_UID + user)


def job_id_in(reply: object) -> int:
    """Return the job ID in the reply to a submission, or raise SiteError."""
    if not isinstance(reply, wire.SubmitResponse):
        raise SiteError(f"a job was rejected: {reply}")
    return reply.job_id


async def receive(connection: socket.socket) -> bytes:
    """Read one frame without its length prefix. Return nothing if the peer closes first.

    Plain sockets cost the driver about half as much as asyncio's streams.
    """
    loop, data = asyncio.get_running_loop(), b""
    while len(data) < 4 + int.from_bytes(data[:4], "big"):
        if not (chunk := await loop.sock_recv(connection, 65536)):
            return b""
        data += chunk
    return data[4:]


class RpcClient:
    """A client that can sign requests as any user, with the site's MUNGE key."""

    def __init__(self) -> None:
        self.key = MungeKey(Path("/etc/munge/munge.key").read_bytes())

    def sign(self, request: Request) -> bytes:
        """Return a frame that the controller accepts once, within five minutes."""
        signer = Signer(self.key, request.uid, USERS_GID if request.uid else 0)
        auth = signer.auth_section(request.msg_type, request.body, time.time(), version=VERSION)
        return encode_frame(Frame(request.msg_type, VERSION, 0, request.body, auth))

    async def call(self, msg_type: MessageType, body: Record, uid: int = 0) -> object:
        """Encode and send a request, and return its reply."""
        return await self.send(Request.of(msg_type, body, uid))

    async def send(self, request: Request, signed: bytes = b"") -> object:
        """Send a request and return its reply. Like Slurm's programs, retry while the controller is unavailable.

        `signed` is the frame for the first attempt, if it was made in advance.
        """
        while True:
            with contextlib.suppress(OSError):
                if data := await _exchange(signed or self.sign(request)):
                    frame = decode_frame(data)
                    reply = decode_body(frame.msg_type, frame.body, frame.version)
                    if not (isinstance(reply, wire.ReturnCode) and reply.return_code in _TRY_AGAIN):
                        return reply
                elif request.msg_type == MessageType.MESSAGE_EPILOG_COMPLETE:  # It has no reply.
                    return None
            signed = b""
            await asyncio.sleep(0.2)

    async def submit(self, job: Job, after: int = 0) -> int:
        """Submit a job and return its ID."""
        return job_id_in(await self.send(submission(job, after)))

    async def run_step(self, job_id: int, uid: int) -> None:
        """Create a step with one task as srun does, and report its completion as slurmstepd does."""
        request = wire.StepCreateRequest(
            step_id=wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL), array_task_id=NO_VAL,
            user_id=uid, min_nodes=1, max_nodes=1, num_tasks=1, cpu_count=1, name="true", host="ctl1",
            cpu_freq_min=NO_VAL, cpu_freq_max=NO_VAL, cpu_freq_gov=NO_VAL, threads_per_core=NO_VAL16,
            relative=NO_VAL16, plane_size=NO_VAL16, resv_port_cnt=NO_VAL16, ntasks_per_tres=NO_VAL16,
            task_dist=int(TaskDistribution.BLOCK), flags=int(StepFlag.OVERLAP_FORCE),
        )  # fmt: skip
        reply = await self.call(MessageType.REQUEST_JOB_STEP_CREATE, request, uid)
        if not isinstance(reply, wire.StepCreateResponse):
            raise SiteError(f"step creation was rejected: {reply}")
        step_id = wire.StepId(job_id=job_id, step_id=reply.job_step_id, step_het_comp=NO_VAL)
        reply = await self.call(MessageType.REQUEST_STEP_COMPLETE, wire.StepComplete(step_id=step_id))
        if reply != wire.ReturnCode():
            raise SiteError(f"step completion was rejected: {reply}")


async def _exchange(frame: bytes) -> bytes:
    with socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as connection:
        # On loopback, the handshake is normally complete when connect returns. Otherwise the send waits for it.
        connection.connect_ex(("127.0.0.1", CONTROLLER_PORT))
        await asyncio.get_running_loop().sock_sendall(connection, frame)
        return await receive(connection)

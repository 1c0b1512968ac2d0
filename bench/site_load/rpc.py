"""The RPCs that the driver sends to the first controller itself, which is much cheaper than running a client."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import time
from pathlib import Path

from bench.site_load.processes import SiteError
from bench.site_load.site import CONTROLLER_PORT, USERS_GID
from bench.site_load.workload import Job
from protocol import messages as wire
from protocol.auth import MungeKey, Signer
from protocol.codec import decode_body
from protocol.constants import NO_VAL, NO_VAL16, MessageType, StepFlag, TaskDistribution
from protocol.errno import Errno
from protocol.exchange import make_request
from protocol.frame import Frame, decode_frame
from protocol.schema import Record
from protocol.versions import Version

VERSION = Version.V22_05
_TRY_AGAIN = (errno.EAGAIN, Errno.ESLURM_IN_STANDBY_MODE, Errno.ESLURM_IN_STANDBY_USE_BACKUP)


async def read_frame(reader: asyncio.StreamReader) -> Frame:
    """Read one length-prefixed frame."""
    return decode_frame(await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big")))


class RpcClient:
    """A client that can sign requests as any user, with the site's MUNGE key."""

    def __init__(self) -> None:
        self.key = MungeKey(Path("/etc/munge/munge.key").read_bytes())

    async def call(self, msg_type: MessageType, body: Record, uid: int = 0) -> object:
        """Send a request and return its reply. Like Slurm's programs, retry while the controller is unavailable."""
        while True:
            with contextlib.suppress(OSError, asyncio.IncompleteReadError):
                reply = await self._call_once(msg_type, body, uid)
                if not (isinstance(reply, wire.ReturnCode) and reply.return_code in _TRY_AGAIN):
                    return reply
            await asyncio.sleep(0.2)

    async def _call_once(self, msg_type: MessageType, body: Record, uid: int) -> object:
        request = make_request(msg_type, body, VERSION, Signer(self.key, uid, USERS_GID if uid else 0), time.time())
        reader, writer = await asyncio.open_connection("127.0.0.1", CONTROLLER_PORT)
        with contextlib.closing(writer):
            writer.write(request)
            if msg_type == MessageType.MESSAGE_EPILOG_COMPLETE:  # The controller closes without a reply.
                return await reader.read(1)
            frame = await read_frame(reader)
        return decode_body(frame.msg_type, frame.body, frame.version)

    async def submit(self, job: Job, after: int = 0) -> int:
        """Submit a job and return its ID."""
        request = job.description(after)
        reply = await self.call(MessageType.REQUEST_SUBMIT_BATCH_JOB, request, request.user_id)
        if not isinstance(reply, wire.SubmitResponse):
            raise SiteError(f"job {job.name} was rejected: {reply}")
        return reply.job_id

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

"""A fake controller that records and answers flurmd's requests, and a client that sends it RPCs."""

import contextlib
import queue
import socket
import threading
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from flurm.net import rpc
from protocol.auth import Signer, authenticate
from protocol.codec import decode_body
from protocol.constants import NO_VAL, JobState, MessageType
from protocol.credential import NodeCores, make_credential_body, make_unsigned_credential
from protocol.exchange import make_reply
from protocol.frame import FrameReader, decode_frame
from protocol.messages.common import StepId, UserIdentity
from protocol.messages.launch import BatchLaunch, KillJob
from protocol.messages.nodes import NodeRegistrationResponse
from protocol.messages.replies import ReturnCode
from protocol.schema import Record
from protocol.versions import Version

TIMEOUT_S = 20.0
BATCH_STEP = 0xFFFFFFFB


class ReceivedRequest(NamedTuple):
    """A decoded request from the daemon."""

    msg_type: int
    version: int
    record: Any


Responder = Callable[[ReceivedRequest], tuple[int, Record] | None]


class FakeController:
    """A controller stub that listens on its own port and records every request.

    If `responder` is set, it replaces the default replies; a result of None sends no reply. Requests in a protocol
    version above `max_version` are dropped.
    """

    def __init__(self, signer: Signer, host: str = "127.0.0.1", max_version: int = Version.V26_05) -> None:
        self.signer = signer
        self.max_version = max_version
        self.received: queue.SimpleQueue[ReceivedRequest] = queue.SimpleQueue()
        self.seen: list[ReceivedRequest] = []
        self.responder: Responder | None = None
        self._listener = socket.create_server((host, 0))
        self.address: tuple[str, int] = self._listener.getsockname()[:2]
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        """Stop listening."""
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def wait_for(self, msg_type: int, job_id: int | None = None, timeout_s: float = TIMEOUT_S) -> ReceivedRequest:
        """Wait for the next request of a type, optionally for one job. Other requests stay in `seen`."""
        deadline_s = time.monotonic() + timeout_s
        while True:
            for request in self.seen:
                if request.msg_type == msg_type and job_id in (None, getattr(request.record, "job_id", None)):
                    self.seen.remove(request)
                    return request
            self.seen.append(self.received.get(timeout=max(deadline_s - time.monotonic(), 0.001)))

    def drain(self, msg_type: int) -> list[ReceivedRequest]:
        """Remove and return all requests of a type that have arrived so far."""
        with contextlib.suppress(queue.Empty):
            while True:
                self.seen.append(self.received.get_nowait())
        matching = [request for request in self.seen if request.msg_type == msg_type]
        self.seen = [request for request in self.seen if request.msg_type != msg_type]
        return matching

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        with connection:
            reader = FrameReader()
            while (data := reader.next_frame()) is None:
                received = connection.recv(65536)
                if not received:
                    return
                reader.feed(received)
            frame = decode_frame(data)
            if frame.version > self.max_version:
                return
            authenticate(frame, self.signer.key, time.time())
            request = ReceivedRequest(
                frame.msg_type, frame.version, decode_body(frame.msg_type, frame.body, frame.version)
            )
            reply = self._make_reply(request)
            if reply is not None:
                connection.sendall(make_reply(frame, *reply, signer=self.signer, now_s=time.time()))
            self.received.put(request)

    def _make_reply(self, request: ReceivedRequest) -> tuple[int, Record] | None:
        if self.responder is not None:
            return self.responder(request)
        if request.msg_type == MessageType.MESSAGE_EPILOG_COMPLETE:
            return None
        if request.msg_type == MessageType.MESSAGE_NODE_REGISTRATION_STATUS and request.record.flags & 2:
            return MessageType.RESPONSE_NODE_REGISTRATION, NodeRegistrationResponse(tres_list=[])
        return MessageType.RESPONSE_SLURM_RC, ReturnCode()


class NodeClient:
    """A client that sends RPCs to the node daemon, as a controller does."""

    def __init__(self, address: tuple[str, int], signer: Signer, version: int = Version.V24_11) -> None:
        self.address = address
        self.signer = signer
        self.version = version

    def call(self, msg_type: int, record: Record | None = None, version: int | None = None) -> rpc.RpcResponse:
        """Send a request and return the response."""
        return rpc.call(self.address, msg_type, record, version=version or self.version, signer=self.signer)

    def call_rc(self, msg_type: int, record: Record | None = None) -> int:
        """Send a request and return the Slurm return code of the response."""
        body = self.call(msg_type, record).body
        assert isinstance(body, ReturnCode)
        return body.return_code


def launch_request(
    job_id: int,
    script: str,
    work_dir: str,
    uid: int,
    gid: int,
    restarts: int = 0,
    cores: int = 1,
    start_s: int = 0,
    memory_mib: int = 0,
    **changes: Any,
) -> BatchLaunch:
    """Build a controller's batch launch request for one core of node n1, which has `cores` cores."""
    identity = UserIdentity(uid=uid, gid=gid, pw_name=None, pw_dir="/", pw_shell="/bin/sh", gids=[gid])
    body = make_credential_body(
        step_id=StepId(job_id=job_id, step_id=BATCH_STEP, step_het_comp=NO_VAL),
        identity=identity,
        job_nodes="n1",
        step_nodes="n1",
        cores=[
            NodeCores(sockets=1, cores_per_socket=cores, job_mask=1, step_mask=1, cpus=1, job_memory_mib=memory_mib)
        ],
        ctime_s=int(time.time()),
        ntasks=1,
        restart_count=restarts,
        start_time_s=start_s,
    )
    environment = ["PATH=/usr/local/bin:/usr/bin:/bin", "SLURM_JOB_NAME=test"]
    defaults: dict[str, Any] = {
        "job_id": job_id,
        "uid": uid,
        "gid": gid,
        "gids": [gid],
        "array_task_id": NO_VAL,
        "het_job_id": 0,
        "restart_cnt": restarts,
        "num_cpu_groups": 1,
        "cpus_per_node": [1],
        "cpu_count_reps": [1],
        "nodes": "n1",
        "script": "#!/bin/sh\n" + script,
        "work_dir": work_dir,
        "std_in": "/dev/null",
        "argc": 0,
        "envc": len(environment),
        "environment": environment,
        "cred_version": Version.V24_11,
        "cred": make_unsigned_credential(body, Version.V24_11),
    }
    return BatchLaunch(**(defaults | changes))


def kill_request(job_id: int, state: int = JobState.CANCELLED, ago_s: int = 0) -> KillJob:
    """Build a controller's job termination request, dated `ago_s` seconds in the past."""
    return KillJob(step_id=make_step_id(job_id), time=int(time.time()) - ago_s, nodes="n1", job_state=state)


def make_step_id(job_id: int, step_id: int = NO_VAL) -> StepId:
    """Return the id of a step or, by default, of the whole job."""
    return StepId(job_id=job_id, step_id=step_id, step_het_comp=NO_VAL)

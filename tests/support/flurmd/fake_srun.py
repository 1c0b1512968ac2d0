"""A fake srun that builds signed launch requests and accepts connections from flurmd and its stepds."""

import socket
import time
from typing import Any

from protocol.auth import Signer
from protocol.constants import NO_VAL, LaunchFlag, MessageType
from protocol.credential import NodeCores, get_io_key, make_credential_body, sign_launch_credential
from protocol.messages.common import StepId, UserIdentity
from protocol.messages.launch import LaunchTasks, NodeTasks
from protocol.stdio import EndOfStream, IoInit, OutputReceived, PacketType, SrunStreams
from protocol.versions import Version
from tests.support.flurmd.cluster import USER
from tests.support.flurmd.fake_controller import TIMEOUT_S, FakeController, NodeClient

VERSION = Version.V24_11
LAUNCH = MessageType.REQUEST_LAUNCH_TASKS


class FakeSrun:
    """An srun with one step on node n1. `messages` records RPCs, and `streams` decodes task I/O."""

    def __init__(
        self, signer: Signer, step: StepId, tasks: int = 1, *, cores: int = 1, now_s: float | None = None
    ) -> None:
        self.step = step
        self.tasks = tuple(range(tasks))
        self.messages = FakeController(signer)
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.listener.settimeout(TIMEOUT_S)
        self.connection: socket.socket | None = None
        self.cores = cores
        self.credential = self.sign(signer, USER.pw_uid, now_s=now_s)
        self.streams = SrunStreams(get_io_key(self.credential) or "", {0: self.tasks})

    def sign(self, signer: Signer, uid: int, step: StepId | None = None, nodes: str = "n1", now_s: float | None = None):
        """Return a signed launch credential for a user's step."""
        identity = UserIdentity(uid=uid, gid=USER.pw_gid, pw_name=None, pw_dir="/", pw_shell="/bin/sh", gids=[])
        now_s = now_s or time.time()
        body = make_credential_body(
            step_id=step or self.step, identity=identity, job_nodes=nodes, step_nodes=nodes,
            cores=[NodeCores(1, self.cores, (1 << self.cores) - 1, (1 << self.cores) - 1, self.cores)],
            ctime_s=int(now_s), ntasks=len(self.tasks),
        )  # fmt: skip
        return sign_launch_credential(body, VERSION, signer, now_s)

    def request(self, *argv: str, **changes: Any) -> LaunchTasks:
        """Build the request that launches the step's tasks."""
        defaults: dict[str, Any] = {
            "step_id": self.step,
            "nnodes": 1,
            "ntasks": len(self.tasks),
            "node_tasks": [NodeTasks(len(self.tasks), list(self.tasks))],
            "complete_nodelist": "n1",
            "cred_version": VERSION,
            "cred": self.credential,
            "resp_port": [self.messages.address[1]],
            "io_port": [self.listener.getsockname()[1]],
            "env": ["PATH=/usr/bin:/bin"],
            "argv": list(argv),
            "cwd": "/",
            "flags": int(LaunchFlag.BUFFERED_IO),
        }
        return LaunchTasks(**(defaults | changes))

    def connect(self) -> IoInit:
        """Accept the stepd's I/O connection and return its first message."""
        self.connection = self.listener.accept()[0]
        self.connection.settimeout(TIMEOUT_S)
        init = self.next_event()
        assert isinstance(init, IoInit)
        return init

    def next_event(self) -> Any:
        """Wait for the next I/O event from the node."""
        assert self.connection is not None
        while (event := self.streams.next_event()) is None:
            data = self.connection.recv(65536)
            assert data, "the node has closed the connection"
            self.streams.receive_data(data)
        return event

    def output(self) -> dict[PacketType, bytes]:
        """Read until all task streams are closed, and return the data by stream."""
        output = {PacketType.STDOUT: b"", PacketType.STDERR: b""}
        while self.streams.open_stream_count:
            event = self.next_event()
            if isinstance(event, OutputReceived):
                output[event.stream] += event.data
            else:
                assert isinstance(event, EndOfStream)
        return output

    def wait_for_launch(self) -> Any:
        """Wait for RESPONSE_LAUNCH_TASKS and return its body."""
        return self.messages.wait_for(MessageType.RESPONSE_LAUNCH_TASKS).record

    def wait_for_task_exit(self) -> Any:
        """Wait for MESSAGE_TASK_EXIT and return its body."""
        return self.messages.wait_for(MessageType.MESSAGE_TASK_EXIT).record

    def close(self) -> None:
        """Close all sockets."""
        self.messages.close()
        self.listener.close()
        if self.connection is not None:
            self.connection.close()


def srun_step_id(job_id: int, step_id: int = 0) -> StepId:
    """Return the id of a job's srun step, by default step 0."""
    return StepId(job_id=job_id, step_id=step_id, step_het_comp=NO_VAL)


def launch_tasks(cluster, record, uid=USER.pw_uid):
    """Send a task launch request as `uid` and return the daemon's return code."""
    node = NodeClient(cluster.node.address, Signer(cluster.signer.key, uid, uid))
    return node.call(LAUNCH, record).body.return_code

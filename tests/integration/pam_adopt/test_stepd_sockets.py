"""The stepd sockets: responses, permissions and isolation between clients."""

import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from flurm.net import step_socket
from flurm.net.ports import socket_inode
from flurm.node.cgroups import Cgroup
from flurm.node.launch.extern_plan import ExternSpec
from flurm.node.lease_files import LeaseFile, lease_clock_s
from flurm.node.lease_state import REVOKED, LeaseState
from flurm.node.step_events import StepEnded, StepStarted
from flurm.node.stepd.adopted_logins import AdoptedLogins
from flurm.node.stepd.step_socket import MAX_CLIENTS
from flurm.portable import IS_LINUX
from flurm.portable.processes import get_process_info, has_socket
from flurm.slurm.launch.spec import BATCH_STEP, EXTERN_STEP
from protocol.step_socket import FAILED, StepSocketRequest, TaskInfo, format_socket_name, pack_uint32s
from tests.support.node.harness import TIMEOUT_S, USER, LauncherHarness, batch_spec, make_node_directory, wait_until

VERSION, OTHER_UID = 0x2600, 65534
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to connect as another user")


@pytest.fixture(scope="module")
def node():
    node = LauncherHarness(make_node_directory())
    yield node
    node.close()


@pytest.fixture(scope="module")
def extern(node) -> Path:
    return start_extern_step(node, 1)


@pytest.fixture
def login():
    with subprocess.Popen(["sleep", "600"]) as process:
        yield process
        process.kill()


def start_extern_step(node: LauncherHarness, job_id: int, **fields) -> Path:
    """Start a job's extern step and return the path of its socket."""
    owner = {"uid": USER.pw_uid, "gid": USER.pw_gid}
    node.launcher.launch(ExternSpec(job_id=job_id, step_id=EXTERN_STEP, script=b"", node_id=3, **owner, **fields))
    node.wait_for(StepStarted, job_id)
    return node.spool / format_socket_name("n1", job_id, EXTERN_STEP)


def connect(path: Path, uid: int | None = None) -> socket.socket:
    """Connect to a stepd socket, optionally as `uid`, and complete the version handshake."""
    connection, saved_euid = socket.socket(socket.AF_UNIX), os.geteuid()
    connection.settimeout(TIMEOUT_S)
    os.seteuid(saved_euid if uid is None else uid)
    try:
        connection.connect(str(path))
    finally:
        os.seteuid(saved_euid)
    connection.sendall(pack_uint32s(VERSION))
    assert connection.recv(4) == pack_uint32s(VERSION)
    return connection


def query(path: Path, *values: int, uid: int | None = None) -> bytes:
    """Send integers to a stepd socket and return the response, which is empty if stepd disconnects."""
    with connect(path, uid) as connection:
        connection.sendall(pack_uint32s(*values))
        return connection.recv(4096)


def test_step_lists_its_processes_while_running(node):
    node.launcher.launch(batch_spec(2, "exec sleep 600", node.work))
    script, path = node.wait_for(StepStarted, 2).pid, node.spool / format_socket_name("n1", 2, BATCH_STEP)
    assert (step_socket.list_step_tasks(path), step_socket.list_step_pids(path)) == ([TaskInfo(0, 0, script)], [script])
    assert query(path, StepSocketRequest.ADOPT, os.getpid()) == pack_uint32s(FAILED)
    node.launcher.terminate(2, 0)
    node.wait_for(StepEnded, 2)
    assert not path.exists()


def test_slurmd_replacing_flurmd_can_terminate_step_and_poll_state(node):
    up, path = node.fifo("up"), node.spool / format_socket_name("n1", 4, BATCH_STEP)
    node.launcher.launch(batch_spec(4, "trap '' TERM; echo > up; sleep 600", node.work))
    up.read_text()
    assert [
        query(path, StepSocketRequest.SIGNAL, signal.SIGCONT, StepSocketRequest.TERMINATE, 0),
        query(path, StepSocketRequest.STATE),
    ] == [
        pack_uint32s(0, 0),
        pack_uint32s(0),
    ]
    assert [query(path, StepSocketRequest.SIGNAL, signal.SIGTERM, 0, 0), query(path, StepSocketRequest.STATE)] == [
        pack_uint32s(0, 0),
        pack_uint32s(2),
    ]
    assert query(path, StepSocketRequest.TERMINATE) == pack_uint32s(0, 0)
    assert node.wait_for(StepEnded, 4).wait_status == signal.SIGKILL


@as_root
@pytest.mark.parametrize("uid", [USER.pw_uid, OTHER_UID])
def test_unprivileged_users_cannot_signal_or_terminate_step(extern, uid):
    assert [
        query(extern, StepSocketRequest.SIGNAL, signal.SIGKILL, uid=uid),
        query(extern, StepSocketRequest.TERMINATE, uid=uid),
    ] == [b"", b""]
    assert query(extern, StepSocketRequest.STATE) == pack_uint32s(0)


def test_an_adopted_process_is_frozen_and_killed_with_a_fenced_job(node, login):
    with LeaseFile(node.spool, "30.0.1", create=True) as lease:
        lease.write(LeaseState(lease_clock_s() + 1000))
        path = start_extern_step(node, 30, run={"lease": "30.0.1"})
        assert query(path, StepSocketRequest.ADOPT, login.pid) == pack_uint32s(0)
        lease.write(LeaseState(1.0))
        wait_until(lambda: get_process_info(login.pid).is_stopped)
        lease.write(REVOKED)
    assert login.wait(TIMEOUT_S) == -signal.SIGKILL
    node.wait_for(StepEnded, 30)


def test_an_adopted_process_is_bound_listed_and_ended_with_the_job(node, login):
    cpu = max(os.sched_getaffinity(0)) if IS_LINUX else 0
    path = start_extern_step(node, 3, cpu_ids=(cpu,))
    assert query(path, StepSocketRequest.ADOPT, login.pid) == pack_uint32s(0)
    assert (step_socket.list_step_tasks(path), step_socket.list_step_pids(path)) == ([TaskInfo(0, 3, -1)], [login.pid])
    assert not IS_LINUX or os.sched_getaffinity(login.pid) == {cpu}
    node.launcher.terminate(3, TIMEOUT_S)
    ended = node.wait_for(StepEnded, 3)
    assert (login.wait(TIMEOUT_S), ended.wait_status, path.exists()) == (-signal.SIGTERM, 0, False)
    assert [task for task, used in ended.usage.tasks if used.memory] == [3]


def test_adopted_process_joins_step_cgroup(tmp_path, login):
    sessions = AdoptedLogins({"cpu_ids": []}, Cgroup(tmp_path))
    sessions.adopt(login.pid)
    (tmp_path / "cpu.stat").write_text("usage_usec 7000000\n")
    assert (tmp_path / "cgroup.procs").read_text() == str(login.pid)
    assert (sessions.scan(), sessions.sample_usage().cpu_ms) == ([login.pid], 7000)


@as_root
@pytest.mark.parametrize("uid", [USER.pw_uid, OTHER_UID])
def test_only_root_can_adopt_processes_and_get_namespaces(extern, login, uid):
    assert query(extern, StepSocketRequest.ADOPT, login.pid, uid=uid) == pack_uint32s(FAILED)
    assert step_socket.list_step_pids(extern) == []
    assert [
        query(extern, request, uid=uid) for request in (StepSocketRequest.NAMESPACE, StepSocketRequest.NAMESPACES)
    ] == [b"", b""]
    assert query(extern, StepSocketRequest.UID, uid=uid) == pack_uint32s(USER.pw_uid)
    responded = [
        bool(query(extern, request, uid=uid)) for request in (StepSocketRequest.DISPLAY, StepSocketRequest.USAGE)
    ]
    assert responded == [uid == USER.pw_uid] * 2


def test_unknown_request_or_invalid_pid_is_rejected(extern):
    assert [query(extern, number) for number in (0, 3, 24, FAILED)] == [b""] * 4
    assert [query(extern, StepSocketRequest.ADOPT, pid) for pid in (0, FAILED)] == [pack_uint32s(FAILED)] * 2


def test_stalled_clients_do_not_block_others(extern):
    with connect(extern) as stalled, connect(extern) as not_reading:
        stalled.sendall(pack_uint32s(StepSocketRequest.UID)[:2])
        not_reading.sendall(pack_uint32s(StepSocketRequest.UID) * 1000)
        assert query(extern, StepSocketRequest.UID) == pack_uint32s(USER.pw_uid)
        stalled.sendall(pack_uint32s(StepSocketRequest.UID)[2:])
        assert stalled.recv(4) == pack_uint32s(USER.pw_uid)


@as_root
def test_user_with_too_many_connections_loses_only_own(extern):
    with connect(extern) as root_connection:
        connections = [connect(extern, OTHER_UID) for _ in range(MAX_CLIENTS)]
        assert connections[0].recv(4) == b""
        root_connection.sendall(pack_uint32s(StepSocketRequest.UID))
        assert root_connection.recv(4) == pack_uint32s(USER.pw_uid)
    for connection in connections:
        connection.close()


@pytest.mark.skipif(not IS_LINUX, reason="by /proc")
def test_connection_is_traced_to_owning_process(login):
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        local, remote = (
            (socket.inet_aton(host) + bytes(12), port) for host, port in (client.getsockname(), client.getpeername())
        )
        inode = os.fstat(client.fileno()).st_ino
        assert socket_inode(socket.AF_INET, local, remote) == inode
        assert (has_socket(os.getpid(), inode), has_socket(login.pid, inode)) == (True, False)
        assert socket_inode(socket.AF_INET, (b"\1", 1), remote) == 0

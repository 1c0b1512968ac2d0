"""The sockets of steps: what is answered, to whom, and that no caller holds up another."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from flurm.net import step_socket
from flurm.net.ports import socket_between
from flurm.node.cgroups import StepGroup
from flurm.node.extern_plan import ExternSpec
from flurm.node.sessions import Sessions
from flurm.node.spec import BATCH_STEP, EXTERN_STEP, StepEnded, StepStarted
from flurm.node.step_socket import MOST_CALLERS
from flurm.portable import IS_LINUX
from flurm.portable.processes import has_socket
from protocol.step_socket import FAILED, Ask, Task, name_of, numbers
from tests.node.node import PATIENCE_S, USER, Node, batch, make_workplace

VERSION, STRANGER = 0x2600, 65534
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root calls as somebody else")


@pytest.fixture(scope="module")
def node():
    node = Node(make_workplace())
    yield node
    node.close()


@pytest.fixture(scope="module")
def extern(node) -> Path:
    return begin_extern(node, 1)


@pytest.fixture
def login():
    with subprocess.Popen(["sleep", "600"]) as process:
        yield process
        process.kill()


def begin_extern(node: Node, job_id: int, **more) -> Path:
    whose = {"uid": USER.pw_uid, "gid": USER.pw_gid}
    node.launcher.launch(ExternSpec(job_id=job_id, step_id=EXTERN_STEP, script=b"", node_id=3, **whose, **more))
    node.wait_for(StepStarted, job_id)
    return node.spool / name_of("n1", job_id, EXTERN_STEP)


def call(path: Path, uid: int | None = None) -> socket.socket:
    """A connection that has been greeted."""
    connection, own = socket.socket(socket.AF_UNIX), os.geteuid()
    connection.settimeout(PATIENCE_S)
    os.seteuid(own if uid is None else uid)
    try:
        connection.connect(str(path))
    finally:
        os.seteuid(own)
    connection.sendall(numbers(VERSION))
    assert connection.recv(4) == numbers(VERSION)
    return connection


def ask(path: Path, *said: int, uid: int | None = None) -> bytes:
    """The answer; empty where the manager hangs up."""
    with call(path, uid) as connection:
        connection.sendall(numbers(*said))
        return connection.recv(4096)


def test_a_step_tells_its_processes_for_as_long_as_it_runs(node):
    node.launcher.launch(batch(2, "exec sleep 600", node.work))
    script, path = node.wait_for(StepStarted, 2).pid, node.spool / name_of("n1", 2, BATCH_STEP)
    assert (step_socket.tasks_of(path), step_socket.pids_of(path)) == ([Task(0, 0, script)], [script])
    assert ask(path, Ask.ADOPT, os.getpid()) == numbers(FAILED)
    node.launcher.terminate(2, 0)
    node.wait_for(StepEnded, 2)
    assert not path.exists()


def test_a_slurmd_in_flurmds_place_ends_a_step_and_waits_for_that(node):
    up, path = node.fifo("up"), node.spool / name_of("n1", 4, BATCH_STEP)
    node.launcher.launch(batch(4, "trap '' TERM; echo > up; sleep 600", node.work))
    up.read_text()
    assert [ask(path, Ask.SIGNAL, signal.SIGCONT, Ask.TERMINATE, 0), ask(path, Ask.STATE)] == [
        numbers(0, 0),
        numbers(0),
    ]
    assert [ask(path, Ask.SIGNAL, signal.SIGTERM, 0, 0), ask(path, Ask.STATE)] == [numbers(0, 0), numbers(2)]
    assert ask(path, Ask.TERMINATE) == numbers(0, 0)
    assert node.wait_for(StepEnded, 4).wait_status == signal.SIGKILL


@as_root
@pytest.mark.parametrize("uid", [USER.pw_uid, STRANGER])
def test_nobody_else_ends_a_step_there(extern, uid):
    assert [ask(extern, Ask.SIGNAL, signal.SIGKILL, uid=uid), ask(extern, Ask.TERMINATE, uid=uid)] == [b"", b""]
    assert ask(extern, Ask.STATE) == numbers(0)


def test_an_adopted_process_is_bound_listed_and_ended_with_the_job(node, login):
    cpu = max(os.sched_getaffinity(0)) if IS_LINUX else 0
    path = begin_extern(node, 3, cpu_ids=(cpu,))
    assert ask(path, Ask.ADOPT, login.pid) == numbers(0)
    assert (step_socket.tasks_of(path), step_socket.pids_of(path)) == ([Task(0, 3, -1)], [login.pid])
    assert not IS_LINUX or os.sched_getaffinity(login.pid) == {cpu}
    node.launcher.terminate(3, PATIENCE_S)
    ended = node.wait_for(StepEnded, 3)
    assert (login.wait(PATIENCE_S), ended.wait_status, path.exists()) == (-signal.SIGTERM, 0, False)
    assert [task for task, used in ended.usage.tasks if used.memory] == [3]


def test_an_adopted_process_goes_into_the_steps_control_group(tmp_path, login):
    sessions = Sessions({"cpu_ids": []}, StepGroup(tmp_path))
    sessions.adopt(login.pid)
    (tmp_path / "cpu.stat").write_text("usage_usec 7000000\n")
    assert (tmp_path / "cgroup.procs").read_text() == str(login.pid)
    assert (sessions.find(), sessions.reading().cpu_ms) == ([login.pid], 7000)


@as_root
@pytest.mark.parametrize("uid", [USER.pw_uid, STRANGER])
def test_only_root_has_processes_adopted_and_gets_the_namespace(extern, login, uid):
    assert ask(extern, Ask.ADOPT, login.pid, uid=uid) == numbers(FAILED)
    assert step_socket.pids_of(extern) == []
    assert [ask(extern, each, uid=uid) for each in (Ask.NAMESPACE, Ask.NAMESPACES)] == [b"", b""]
    assert ask(extern, Ask.UID, uid=uid) == numbers(USER.pw_uid)
    told = [bool(ask(extern, each, uid=uid)) for each in (Ask.DISPLAY, Ask.READING)]
    assert told == [uid == USER.pw_uid] * 2


def test_what_is_no_question_or_no_process_is_refused(extern):
    assert [ask(extern, number) for number in (0, 3, 24, FAILED)] == [b""] * 4
    assert [ask(extern, Ask.ADOPT, pid) for pid in (0, FAILED)] == [numbers(FAILED)] * 2


def test_callers_who_are_silent_or_do_not_read_hold_up_nobody(extern):
    with call(extern) as halting, call(extern) as deaf:
        halting.sendall(numbers(Ask.UID)[:2])
        deaf.sendall(numbers(Ask.UID) * 1000)
        assert ask(extern, Ask.UID) == numbers(USER.pw_uid)
        halting.sendall(numbers(Ask.UID)[2:])
        assert halting.recv(4) == numbers(USER.pw_uid)


@as_root
def test_who_has_too_many_connections_loses_his_own(extern):
    with call(extern) as roots:
        many = [call(extern, STRANGER) for _ in range(MOST_CALLERS)]
        assert many[0].recv(4) == b""
        roots.sendall(numbers(Ask.UID))
        assert roots.recv(4) == numbers(USER.pw_uid)
    for each in many:
        each.close()


@pytest.mark.skipif(not IS_LINUX, reason="by /proc")
def test_a_connection_is_traced_to_the_process_that_has_it(login):
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        here, there = (
            (socket.inet_aton(host) + bytes(12), port) for host, port in (client.getsockname(), client.getpeername())
        )
        inode = os.fstat(client.fileno()).st_ino
        assert socket_between(socket.AF_INET, here, there) == inode
        assert (has_socket(os.getpid(), inode), has_socket(login.pid, inode)) == (True, False)
        assert socket_between(socket.AF_INET, (b"\1", 1), there) == 0

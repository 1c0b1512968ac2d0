"""Who may have tasks started, and what srun is told of them: flurmd with a controller and an srun of the test."""

import contextlib
import json
import os
import secrets
import signal
import time
from itertools import count

import pytest

from actors.node_daemon.sruns import HEARD
from flurm.node import processes
from flurm.node.inventory import core_cpus
from protocol.auth import MungeKey, Signer
from protocol.constants import CpuBindType, MessageType
from protocol.errno import Errno
from protocol.messages.launch import ForwardData, NodeTasks, SignalTasks
from protocol.stdio import Output, PacketType
from tests.node.node import wait_until
from tests.node_daemon.conftest import USER, Cluster
from tests.node_daemon.controller import Node
from tests.node_daemon.srun import Srun, step_of
from tests.thorough import thorough_only

LAUNCH = MessageType.REQUEST_LAUNCH_TASKS
INVALID, MISSING = Errno.ESLURMD_INVALID_JOB_CREDENTIAL, Errno.ESLURM_USER_ID_MISSING
SOMEBODY = 4711
JOBS = count(1000, 10)


@pytest.fixture(scope="module")
def cluster():
    cluster = Cluster()
    cluster.start()
    yield cluster
    cluster.close()


@pytest.fixture
def srun(cluster):
    """An srun of `USER` with a step of its own."""
    srun = Srun(cluster.signer, step_of(next(JOBS)), tasks=2)
    yield srun
    srun.close()


def ask(cluster, record, uid=USER.pw_uid):
    """What a user's request is answered with."""
    node = Node(cluster.node.address, Signer(cluster.signer.key, uid, uid))
    return node.ask(LAUNCH, record).body.return_code


def test_srun_hears_what_its_tasks_say_and_how_they_end(cluster, srun):
    assert ask(cluster, srun.request("sh", "-c", "echo $SLURM_PROCID; exit 3")) == 0
    init = srun.connect()
    assert (init.nodeid, init.stdout_objs, init.stderr_objs) == (0, 2, 2)
    launched = srun.launched()
    assert (launched.return_code, launched.task_ids, launched.node_name) == (0, [0, 1], "n1")
    assert sorted(srun.output()[PacketType.STDOUT].split()) == [b"0", b"1"]
    ended = srun.ended()
    assert (ended.return_code, ended.task_id_list) == (3 << 8, [0, 1])
    heard = cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record
    assert (heard.step_id, heard.range_first, heard.range_last, heard.step_rc) == (srun.step, 0, 0, 3 << 8)


@pytest.mark.parametrize(("kind", "told"), [("pmi2", b"pmi2"), ("none", b"unset")])
def test_tasks_are_told_their_kind_of_mpi_if_they_have_one(cluster, srun, kind, told):
    env = ["PATH=/usr/bin:/bin", f"SLURM_MPI_TYPE={kind}", "SLURM_PMI2_SRUN_PORT=1", "SLURM_PMI2_STEP_NODES=n1"]
    assert ask(cluster, srun.request("sh", "-c", "echo ${SLURM_MPI_TYPE-unset}$SLURM_PMI2_SRUN_PORT", env=env)) == 0
    srun.connect()
    srun.launched()
    assert srun.output()[PacketType.STDOUT].split() == [told, told]


def test_tasks_are_told_what_srun_wants_of_their_cards(cluster, srun):
    wishes = {"tres_bind": "gres/gpu:closest", "tres_freq": "gpu:low"}
    assert ask(cluster, srun.request("sh", "-c", "echo $SLURMD_TRES_BIND+$SLURMD_TRES_FREQ", **wishes)) == 0
    srun.connect()
    srun.launched()
    assert srun.output()[PacketType.STDOUT].split() == [b"gres/gpu:closest+gpu:low"] * 2


def test_tasks_open_their_streams_by_name(cluster, srun):
    assert ask(cluster, srun.request("sh", "-ec", ": < /dev/stdin; echo a > /dev/stdout; echo b > /dev/stderr")) == 0
    srun.connect()
    srun.launched()
    assert srun.output() == {PacketType.STDOUT: b"a\na\n", PacketType.STDERR: b"b\nb\n"}


def test_a_credential_that_no_controller_has_signed_starts_nothing(cluster, srun):
    """munged signs whatever a user gives it, in that user's name."""
    forged = srun.sign(Signer(cluster.signer.key, USER.pw_uid, USER.pw_gid), USER.pw_uid)
    stranger = srun.sign(Signer(MungeKey(secrets.token_bytes(64)), 0, 0), USER.pw_uid)
    altered = srun.sign(cluster.signer, USER.pw_uid)
    altered.credential.job_mem_alloc = [1 << 20]
    for credential in (forged, stranger, altered):
        assert ask(cluster, srun.request("true", cred=credential)) == INVALID
        assert ask(cluster, srun.request("true", cred=credential), uid=0) == INVALID


def test_a_credential_starts_nothing_for_another_user_step_or_node_and_nothing_later(cluster, srun):
    assert ask(cluster, srun.request("true"), uid=SOMEBODY) == MISSING
    assert ask(cluster, srun.request("true", step_id=step_of(srun.step.job_id + 1))) == INVALID
    assert ask(cluster, srun.request("true", step_id=step_of(srun.step.job_id, 1))) == INVALID
    elsewhere = srun.sign(cluster.signer, USER.pw_uid, nodes="n2")
    assert ask(cluster, srun.request("true", cred=elsewhere)) == INVALID
    old = srun.sign(cluster.signer, USER.pw_uid, now_s=time.time() - 3600)
    assert ask(cluster, srun.request("true", cred=old)) == INVALID


def test_a_credential_starts_its_step_once(cluster, srun):
    assert ask(cluster, srun.request("true")) == 0
    assert ask(cluster, srun.request("true")) == Errno.ESLURMD_CREDENTIAL_REPLAYED
    srun.connect()
    srun.output()
    srun.ended()
    assert ask(cluster, srun.request("true")) == Errno.ESLURMD_CREDENTIAL_REPLAYED


@pytest.mark.parametrize(
    "changes",
    [
        {"node_tasks": [], "nnodes": 0},
        {"io_port": []},
        {"complete_nodelist": "n2"},
        {"argv": []},
        {"ofname": "x" * 5000},
        {"complete_nodelist": "n[1-999999999]"},
        {"node_tasks": [NodeTasks(0, [])]},
    ],
)
def test_a_request_that_contradicts_itself_is_refused(cluster, srun, changes):
    assert ask(cluster, srun.request("true", **changes)) == Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET


def test_a_step_that_is_terminated_is_killed_though_the_request_names_no_signal(cluster, srun):
    assert ask(cluster, srun.request("sh", "-c", "trap '' TERM; echo begun; exec sleep 600")) == 0
    srun.connect()
    srun.event()
    as_scancel_sends_it = SignalTasks(step_id=srun.step, signal=0xFFFF)
    stranger, owner = (
        Node(cluster.node.address, Signer(cluster.signer.key, uid, uid)) for uid in (SOMEBODY, USER.pw_uid)
    )
    assert stranger.code(MessageType.REQUEST_TERMINATE_TASKS, as_scancel_sends_it) == MISSING
    assert owner.code(MessageType.REQUEST_TERMINATE_TASKS, as_scancel_sends_it) == 0
    srun.output()
    assert srun.ended().return_code == signal.SIGKILL


def test_a_step_that_is_gone_counts_as_terminated_and_takes_no_signal(cluster, srun):
    gone = SignalTasks(step_id=srun.step, signal=signal.SIGTERM)
    assert cluster.node.code(MessageType.REQUEST_TERMINATE_TASKS, gone) == 0
    assert cluster.node.code(MessageType.REQUEST_SIGNAL_TASKS, gone) == Errno.ESLURM_INVALID_JOB_ID


@pytest.fixture
def own(stopped_cluster):
    """A node daemon that may be killed, and an srun with a step on it."""
    stopped_cluster.start()
    srun = Srun(stopped_cluster.signer, step_of(7), tasks=2)
    yield stopped_cluster, srun
    srun.close()


@thorough_only
def test_output_goes_on_without_the_daemon_and_what_ended_meanwhile_is_told(own):
    cluster, srun = own
    assert ask(cluster, srun.request("sh", "-c", "echo begun; read go; echo $go; exit 5")) == 0
    srun.connect()
    srun.launched()
    wait_until((cluster.place / "spool/job00007.0.0" / HEARD).exists)
    cluster.stop(signal.SIGKILL)
    srun.connection.sendall(srun.streams.send_input(b"on\n") + srun.streams.end_input())
    assert sorted(srun.output()[PacketType.STDOUT].split()) == [b"begun", b"begun", b"on", b"on"]
    cluster.start()
    ended = srun.ended()
    assert (ended.return_code, ended.task_id_list) == (5 << 8, [0, 1])
    assert cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record.step_rc == 5 << 8
    assert not srun.messages.drain(MessageType.RESPONSE_LAUNCH_TASKS)


def test_a_step_is_found_again_by_a_daemon_that_was_killed(own):
    cluster, srun = own
    assert ask(cluster, srun.request("sh", "-c", "trap 'exit 6' USR1; echo begun; while :; do sleep 0.1; done")) == 0
    srun.connect()
    srun.event()
    cluster.stop(signal.SIGKILL)
    cluster.start()
    usr1 = SignalTasks(step_id=srun.step, signal=signal.SIGUSR1)
    assert cluster.node.code(MessageType.REQUEST_SIGNAL_TASKS, usr1) == 0
    srun.output()
    assert srun.ended().return_code == 6 << 8
    wait_until(lambda: not list((cluster.place / "spool").glob("job*")))


def test_a_step_whose_srun_was_killed_ends(own):
    cluster, srun = own
    assert ask(cluster, srun.request("sh", "-c", "echo begun; exec sleep 600")) == 0
    srun.connect()
    for _ in srun.tasks:  # with output unread its connection would be reset, as by a firewall
        srun.event()
    srun.close()
    heard = cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record
    assert heard.step_rc == signal.SIGTERM
    wait_until(lambda: not list((cluster.place / "spool").glob("job*")))


def test_srun_hears_of_tasks_whose_manager_was_killed(own):
    cluster, srun = own
    assert ask(cluster, srun.request("sleep", "600")) == 0
    srun.connect()
    srun.launched()
    os.kill(manager_of(cluster, srun), signal.SIGKILL)
    ended = srun.ended()
    assert (ended.return_code, ended.task_id_list) == (signal.SIGKILL, [0, 1])
    assert cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record.step_rc == signal.SIGKILL


def manager_of(cluster, srun):
    started = cluster.place / "spool" / f"job{srun.step.job_id:05d}.0.0" / "started"
    return json.loads(started.read_text())["manager_pid"]


def test_only_the_owner_of_a_step_tells_its_pmi_server_anything(own):
    cluster, srun = own
    assert ask(cluster, srun.request("sleep", "600")) == 0
    srun.connect()
    srun.launched()
    data = ForwardData(address="/any/where/sock.pmi2.7.0", data=b"\0")
    other = Node(cluster.node.address, Signer(cluster.signer.key, SOMEBODY, SOMEBODY))
    assert other.code(MessageType.REQUEST_FORWARD_DATA, data) == MISSING
    assert cluster.node.code(MessageType.REQUEST_FORWARD_DATA, data) == 0
    for address in ("/any/where/sock.pmi2.9.0", "/run/munge/munge.socket.2", None):
        elsewhere = ForwardData(address=address, data=b"\0")
        assert cluster.node.code(MessageType.REQUEST_FORWARD_DATA, elsewhere) == Errno.ESLURM_INVALID_JOB_ID
    assert processes.start_time(manager_of(cluster, srun))


def test_what_is_no_input_ends_the_connection_and_leaves_nothing_behind(own):
    cluster, srun = own
    assert ask(cluster, srun.request("cat")) == 0
    srun.connect()
    srun.launched()
    srun.connection.sendall(b"\xff" * 100)
    assert srun.ended().task_id_list == [0, 1]
    cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE)
    wait_until(lambda: not list((cluster.place / "spool").glob("job*")))


def test_more_tasks_than_a_node_may_have_are_refused(cluster, srun):
    many = [NodeTasks(513, list(range(513)))]
    assert ask(cluster, srun.request("true", node_tasks=many)) == Errno.ESLURM_BAD_TASK_COUNT


@thorough_only
def test_output_that_nobody_takes_waits_in_the_task_and_holds_up_no_other_step(own):
    cluster, srun = own
    assert ask(cluster, srun.request("sh", "-c", "head -c 100000000 /dev/zero; exit 3")) == 0
    srun.connect()
    srun.launched()
    with contextlib.closing(Srun(cluster.signer, step_of(8))) as other:
        assert ask(cluster, other.request("echo", "quick")) == 0
        other.connect()
        assert other.output()[PacketType.STDOUT] == b"quick\n"
        other.ended()
    manager = manager_of(cluster, srun)
    before = resident_kib(manager)
    assert not srun.messages.drain(MessageType.MESSAGE_TASK_EXIT)
    taken = 0
    while srun.streams.streams_left:
        event = srun.event()
        taken += len(event.data) if isinstance(event, Output) else 0
        if taken == 50 * 1024 * 1024:
            assert resident_kib(manager) < before + 4096
    assert taken == 200_000_000
    assert srun.ended().return_code == 3 << 8


def resident_kib(pid):
    return next(int(line.split()[1]) for line in open(f"/proc/{pid}/status") if line.startswith("VmRSS"))


@thorough_only
def test_tasks_by_the_hundred_have_their_files(own):
    cluster, _ = own
    many = Srun(cluster.signer, step_of(9), tasks=400)
    assert ask(cluster, many.request("sh", "-c", "ulimit -n; cat >&2")) == 0
    many.connect()
    assert many.launched().count_of_pids == 400
    many.connection.sendall(many.streams.send_input(b"x") + many.streams.end_input())
    said = many.output()
    assert (len(set(said[PacketType.STDOUT].split())), said[PacketType.STDERR]) == (1, b"x" * 400)
    many.close()


def test_tasks_are_bound_to_the_cpus_that_srun_wants_for_them(stopped_cluster):
    stopped_cluster.hardware = ()
    stopped_cluster.start()
    cores = core_cpus()
    last = cores[-1][-1]
    wish = {"cpu_bind_type": int(CpuBindType.MAP), "cpu_bind": str(last)}
    with contextlib.closing(Srun(stopped_cluster.signer, step_of(7), cores=len(cores))) as srun:
        assert ask(stopped_cluster, srun.request("grep", "Cpus_allowed_list", "/proc/self/status", **wish)) == 0
        srun.connect()
        assert srun.output()[PacketType.STDOUT].split()[-1] == str(last).encode()
    with contextlib.closing(Srun(stopped_cluster.signer, step_of(8), cores=len(cores))) as srun:
        beyond = srun.request("true", **(wish | {"cpu_bind": "9999"}))
        assert ask(stopped_cluster, beyond) == Errno.ESLURMD_CPU_BIND_ERROR

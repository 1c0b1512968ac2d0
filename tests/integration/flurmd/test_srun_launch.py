"""Tests of task launch with a fake controller and srun: authorization, I/O and messages to srun."""

import contextlib
import json
import os
import secrets
import signal
import time
from itertools import count

import pytest

from actors.flurmd.srun_notifier import DELIVERED_FILE
from flurm.node import processes
from flurm.node.inventory import core_cpus
from protocol.auth import MungeKey, Signer
from protocol.constants import CpuBindType, MessageType
from protocol.errno import Errno
from protocol.messages.launch import ForwardData, NodeTasks, SignalTasks
from protocol.stdio import OutputReceived, PacketType
from tests.support.flurmd.cluster import USER, FlurmdCluster
from tests.support.flurmd.fake_controller import NodeClient
from tests.support.flurmd.fake_srun import FakeSrun, launch_tasks, srun_step_id
from tests.support.node.harness import wait_until
from tests.thorough import thorough_only

INVALID, USER_ID_MISSING = Errno.ESLURMD_INVALID_JOB_CREDENTIAL, Errno.ESLURM_USER_ID_MISSING
OTHER_UID = 4711
JOB_IDS = count(1000, 10)


@pytest.fixture(scope="module")
def cluster():
    cluster = FlurmdCluster()
    cluster.start()
    yield cluster
    cluster.close()


@pytest.fixture
def srun(cluster):
    """Yield a fake srun of `USER` with a two-task step in a new job."""
    srun = FakeSrun(cluster.signer, srun_step_id(next(JOB_IDS)), tasks=2)
    yield srun
    srun.close()


def test_srun_receives_task_output_and_exit_status(cluster, srun):
    assert launch_tasks(cluster, srun.request("sh", "-c", "echo $SLURM_PROCID; exit 3")) == 0
    init = srun.connect()
    assert (init.nodeid, init.stdout_objs, init.stderr_objs) == (0, 2, 2)
    launched = srun.wait_for_launch()
    assert (launched.return_code, launched.task_ids, launched.node_name) == (0, [0, 1], "n1")
    assert sorted(srun.output()[PacketType.STDOUT].split()) == [b"0", b"1"]
    ended = srun.wait_for_task_exit()
    assert (ended.return_code, ended.task_id_list) == (3 << 8, [0, 1])
    completion = cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record
    assert (completion.step_id, completion.range_first, completion.range_last, completion.step_rc) == (
        srun.step,
        0,
        0,
        3 << 8,
    )


@pytest.mark.parametrize(("mpi_type", "expected"), [("pmi2", b"pmi2"), ("none", b"unset")])
def test_slurm_mpi_type_is_exported_unless_none(cluster, srun, mpi_type, expected):
    env = ["PATH=/usr/bin:/bin", f"SLURM_MPI_TYPE={mpi_type}", "SLURM_PMI2_SRUN_PORT=1", "SLURM_PMI2_STEP_NODES=n1"]
    assert (
        launch_tasks(cluster, srun.request("sh", "-c", "echo ${SLURM_MPI_TYPE-unset}$SLURM_PMI2_SRUN_PORT", env=env))
        == 0
    )
    srun.connect()
    srun.wait_for_launch()
    assert srun.output()[PacketType.STDOUT].split() == [expected, expected]


def test_tres_bind_and_tres_freq_are_exported(cluster, srun):
    options = {"tres_bind": "gres/gpu:closest", "tres_freq": "gpu:low"}
    assert launch_tasks(cluster, srun.request("sh", "-c", "echo $SLURMD_TRES_BIND+$SLURMD_TRES_FREQ", **options)) == 0
    srun.connect()
    srun.wait_for_launch()
    assert srun.output()[PacketType.STDOUT].split() == [b"gres/gpu:closest+gpu:low"] * 2


def test_tasks_open_their_streams_by_name(cluster, srun):
    assert (
        launch_tasks(cluster, srun.request("sh", "-ec", ": < /dev/stdin; echo a > /dev/stdout; echo b > /dev/stderr"))
        == 0
    )
    srun.connect()
    srun.wait_for_launch()
    assert srun.output() == {PacketType.STDOUT: b"a\na\n", PacketType.STDERR: b"b\nb\n"}


def test_credential_not_signed_by_controller_is_rejected(cluster, srun):
    """munged signs any payload for a user, under that user's identity."""
    forger = USER.pw_uid if os.geteuid() == 0 else OTHER_UID  # Without root, USER runs the daemons.
    forged = srun.sign(Signer(cluster.signer.key, forger, USER.pw_gid), USER.pw_uid)
    wrong_key = srun.sign(Signer(MungeKey(secrets.token_bytes(64)), 0, 0), USER.pw_uid)
    altered = srun.sign(cluster.signer, USER.pw_uid)
    altered.credential.job_mem_alloc = [1 << 20]
    for credential in (forged, wrong_key, altered):
        assert launch_tasks(cluster, srun.request("true", cred=credential)) == INVALID
        assert launch_tasks(cluster, srun.request("true", cred=credential), uid=0) == INVALID


def test_credential_is_rejected_for_other_user_step_or_node_or_when_expired(cluster, srun):
    assert launch_tasks(cluster, srun.request("true"), uid=OTHER_UID) == USER_ID_MISSING
    assert launch_tasks(cluster, srun.request("true", step_id=srun_step_id(srun.step.job_id + 1))) == INVALID
    assert launch_tasks(cluster, srun.request("true", step_id=srun_step_id(srun.step.job_id, 1))) == INVALID
    other_node = srun.sign(cluster.signer, USER.pw_uid, nodes="n2")
    assert launch_tasks(cluster, srun.request("true", cred=other_node)) == INVALID
    expired = srun.sign(cluster.signer, USER.pw_uid, now_s=time.time() - 3600)
    assert launch_tasks(cluster, srun.request("true", cred=expired)) == INVALID


@thorough_only
def test_restored_job_reuses_a_step_id_with_a_newer_credential(cluster, srun):
    with contextlib.closing(FakeSrun(cluster.signer, srun.step, now_s=time.time() - 20)) as earlier:
        assert launch_tasks(cluster, old := earlier.request("true")) == 0
        earlier.connect()
        earlier.output()
        earlier.wait_for_task_exit()
    wait_until(lambda: launch_tasks(cluster, srun.request("true")) == 0)
    srun.connect()
    srun.output()
    assert launch_tasks(cluster, old) == Errno.ESLURMD_CREDENTIAL_REPLAYED


def test_replayed_credential_is_rejected(cluster, srun):
    assert launch_tasks(cluster, srun.request("true")) == 0
    assert launch_tasks(cluster, srun.request("true")) == Errno.ESLURMD_CREDENTIAL_REPLAYED
    srun.connect()
    srun.output()
    srun.wait_for_task_exit()
    assert launch_tasks(cluster, srun.request("true")) == Errno.ESLURMD_CREDENTIAL_REPLAYED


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
def test_inconsistent_launch_request_is_rejected(cluster, srun, changes):
    assert launch_tasks(cluster, srun.request("true", **changes)) == Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET


def test_terminate_tasks_without_signal_kills_step(cluster, srun):
    assert launch_tasks(cluster, srun.request("sh", "-c", "trap '' TERM; echo begun; exec sleep 600")) == 0
    srun.connect()
    srun.next_event()
    scancel_request = SignalTasks(step_id=srun.step, signal=0xFFFF)
    other_user, owner = (
        NodeClient(cluster.node.address, Signer(cluster.signer.key, uid, uid)) for uid in (OTHER_UID, USER.pw_uid)
    )
    assert other_user.call_rc(MessageType.REQUEST_TERMINATE_TASKS, scancel_request) == USER_ID_MISSING
    assert owner.call_rc(MessageType.REQUEST_TERMINATE_TASKS, scancel_request) == 0
    srun.output()
    assert srun.wait_for_task_exit().return_code == signal.SIGKILL


def test_unknown_step_accepts_terminate_but_rejects_signal(cluster, srun):
    request = SignalTasks(step_id=srun.step, signal=signal.SIGTERM)
    assert cluster.node.call_rc(MessageType.REQUEST_TERMINATE_TASKS, request) == 0
    assert cluster.node.call_rc(MessageType.REQUEST_SIGNAL_TASKS, request) == Errno.ESLURM_INVALID_JOB_ID


@pytest.fixture
def killable_cluster(stopped_cluster):
    """Yield a node daemon that the test may kill, and a fake srun with a step for it."""
    stopped_cluster.start()
    srun = FakeSrun(stopped_cluster.signer, srun_step_id(7), tasks=2)
    yield stopped_cluster, srun
    srun.close()


@thorough_only
def test_io_continues_without_daemon_and_exits_are_reported_after_restart(killable_cluster):
    cluster, srun = killable_cluster
    assert launch_tasks(cluster, srun.request("sh", "-c", "echo begun; read go; echo $go; exit 5")) == 0
    srun.connect()
    srun.wait_for_launch()
    wait_until((cluster.directory / "spool/job00007.0.0" / DELIVERED_FILE).exists)
    cluster.stop(signal.SIGKILL)
    srun.connection.sendall(srun.streams.send_input(b"on\n") + srun.streams.end_input())
    assert sorted(srun.output()[PacketType.STDOUT].split()) == [b"begun", b"begun", b"on", b"on"]
    cluster.start()
    ended = srun.wait_for_task_exit()
    assert (ended.return_code, ended.task_id_list) == (5 << 8, [0, 1])
    assert cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record.step_rc == 5 << 8
    assert not srun.messages.drain(MessageType.RESPONSE_LAUNCH_TASKS)


@thorough_only
def test_step_is_recovered_after_daemon_kill(killable_cluster):
    cluster, srun = killable_cluster
    assert (
        launch_tasks(cluster, srun.request("sh", "-c", "trap 'exit 6' USR1; echo begun; while :; do sleep 0.1; done"))
        == 0
    )
    srun.connect()
    srun.next_event()
    cluster.stop(signal.SIGKILL)
    cluster.start()
    usr1 = SignalTasks(step_id=srun.step, signal=signal.SIGUSR1)
    assert cluster.node.call_rc(MessageType.REQUEST_SIGNAL_TASKS, usr1) == 0
    srun.output()
    assert srun.wait_for_task_exit().return_code == 6 << 8
    wait_until(lambda: not list((cluster.directory / "spool").glob("job*")))


@thorough_only
def test_a_step_whose_srun_was_killed_ends(killable_cluster):
    cluster, srun = killable_cluster
    assert launch_tasks(cluster, srun.request("sh", "-c", "echo begun; exec sleep 600")) == 0
    srun.connect()
    for _ in srun.tasks:  # With unread output, closing would reset the connection, as a firewall does.
        srun.next_event()
    srun.close()
    completion = cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record
    assert completion.step_rc == signal.SIGTERM
    wait_until(lambda: not list((cluster.directory / "spool").glob("job*")))


@thorough_only
def test_srun_is_notified_when_stepd_is_killed(killable_cluster):
    cluster, srun = killable_cluster
    assert launch_tasks(cluster, srun.request("sleep", "600")) == 0
    srun.connect()
    srun.wait_for_launch()
    os.kill(stepd_pid(cluster, srun), signal.SIGKILL)
    ended = srun.wait_for_task_exit()
    assert (ended.return_code, ended.task_id_list) == (signal.SIGKILL, [0, 1])
    assert cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record.step_rc == signal.SIGKILL


def stepd_pid(cluster, srun):
    started = cluster.directory / "spool" / f"job{srun.step.job_id:05d}.0.0" / "started"
    return json.loads(started.read_text())["manager_pid"]


def test_other_users_cannot_forward_data_to_pmi_server(killable_cluster):
    cluster, srun = killable_cluster
    assert launch_tasks(cluster, srun.request("sleep", "600")) == 0
    srun.connect()
    srun.wait_for_launch()
    data = ForwardData(address="/any/where/sock.pmi2.7.0", data=b"\0")
    other = NodeClient(cluster.node.address, Signer(cluster.signer.key, OTHER_UID, OTHER_UID))
    assert other.call_rc(MessageType.REQUEST_FORWARD_DATA, data) == USER_ID_MISSING
    assert cluster.node.call_rc(MessageType.REQUEST_FORWARD_DATA, data) == 0
    for address in ("/any/where/sock.pmi2.9.0", "/run/munge/munge.socket.2", None):
        misaddressed = ForwardData(address=address, data=b"\0")
        assert cluster.node.call_rc(MessageType.REQUEST_FORWARD_DATA, misaddressed) == Errno.ESLURM_INVALID_JOB_ID
    assert processes.start_time(stepd_pid(cluster, srun))


@thorough_only
def test_malformed_input_closes_connection_and_step_is_cleaned_up(killable_cluster):
    cluster, srun = killable_cluster
    assert launch_tasks(cluster, srun.request("cat")) == 0
    srun.connect()
    srun.wait_for_launch()
    srun.connection.sendall(b"\xff" * 100)
    assert srun.wait_for_task_exit().task_id_list == [0, 1]
    cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE)
    wait_until(lambda: not list((cluster.directory / "spool").glob("job*")))


def test_too_many_tasks_per_node_are_rejected(cluster, srun):
    node_tasks = [NodeTasks(513, list(range(513)))]
    assert launch_tasks(cluster, srun.request("true", node_tasks=node_tasks)) == Errno.ESLURM_BAD_TASK_COUNT


@thorough_only
def test_unread_output_applies_backpressure_and_blocks_no_other_step(killable_cluster):
    cluster, srun = killable_cluster
    assert launch_tasks(cluster, srun.request("sh", "-c", "head -c 100000000 /dev/zero; exit 3")) == 0
    srun.connect()
    srun.wait_for_launch()
    with contextlib.closing(FakeSrun(cluster.signer, srun_step_id(8))) as other:
        assert launch_tasks(cluster, other.request("echo", "quick")) == 0
        other.connect()
        assert other.output()[PacketType.STDOUT] == b"quick\n"
        other.wait_for_task_exit()
    stepd = stepd_pid(cluster, srun)
    before = resident_kib(stepd)
    assert not srun.messages.drain(MessageType.MESSAGE_TASK_EXIT)
    received_bytes = 0
    while srun.streams.open_stream_count:
        event = srun.next_event()
        received_bytes += len(event.data) if isinstance(event, OutputReceived) else 0
        if received_bytes == 50 * 1024 * 1024:
            assert resident_kib(stepd) < before + 4096
    assert received_bytes == 200_000_000
    assert srun.wait_for_task_exit().return_code == 3 << 8


def resident_kib(pid):
    return next(int(line.split()[1]) for line in open(f"/proc/{pid}/status") if line.startswith("VmRSS"))


@thorough_only
def test_hundreds_of_tasks_get_their_streams(killable_cluster):
    cluster, _ = killable_cluster
    large_srun = FakeSrun(cluster.signer, srun_step_id(9), tasks=400)
    assert launch_tasks(cluster, large_srun.request("sh", "-c", "ulimit -n; cat >&2")) == 0
    large_srun.connect()
    assert large_srun.wait_for_launch().count_of_pids == 400
    large_srun.connection.sendall(large_srun.streams.send_input(b"x") + large_srun.streams.end_input())
    output = large_srun.output()
    assert (len(set(output[PacketType.STDOUT].split())), output[PacketType.STDERR]) == (1, b"x" * 400)
    large_srun.close()


@thorough_only
def test_tasks_are_bound_to_requested_cpus(stopped_cluster):
    stopped_cluster.hardware = ()
    stopped_cluster.start()
    cores = core_cpus()
    last_cpu = cores[-1][-1]
    binding = {"cpu_bind_type": int(CpuBindType.MAP), "cpu_bind": str(last_cpu)}
    with contextlib.closing(FakeSrun(stopped_cluster.signer, srun_step_id(7), cores=len(cores))) as srun:
        assert (
            launch_tasks(stopped_cluster, srun.request("grep", "Cpus_allowed_list", "/proc/self/status", **binding))
            == 0
        )
        srun.connect()
        assert srun.output()[PacketType.STDOUT].split()[-1] == str(last_cpu).encode()
    with contextlib.closing(FakeSrun(stopped_cluster.signer, srun_step_id(8), cores=len(cores))) as srun:
        out_of_range = srun.request("true", **(binding | {"cpu_bind": "9999"}))
        assert launch_tasks(stopped_cluster, out_of_range) == Errno.ESLURMD_CPU_BIND_ERROR

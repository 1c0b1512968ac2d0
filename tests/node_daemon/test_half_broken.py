"""A node that has no threads, files or spool to give, or hears of no controller."""

import errno
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from actors.node_daemon import application
from actors.node_daemon import messages as m
from actors.node_daemon.lingering import OF_ONE_USER, Lingering
from flurm.bridge.nodes import reports
from flurm.bridge.nodes.answers import verdict_of
from flurm.node import inventory, spool
from flurm.node.zygote_process import ZygoteProcess
from flurm.os_errors import NO_THREAD
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import BatchComplete, ReturnCode, ReturnCodeText
from tests.application.controllers import until
from tests.bridge.sent import context
from tests.core.world import World
from tests.node_daemon.srun import Srun, step_of
from tests.node_daemon.test_srun_launch import ask
from tests.node_daemon.test_tree import InProcess

REGISTRATION = MessageType.MESSAGE_NODE_REGISTRATION_STATUS


@pytest.fixture
def cluster():
    cluster = InProcess()
    cluster.start()
    cluster.controller.wait_for(REGISTRATION)
    yield cluster
    cluster.close()


def failing(error):
    def fail(*_):
        raise error

    return fail


def test_a_daemon_outlasts_a_time_without_threads(cluster, monkeypatch):
    monkeypatch.setattr(application, "SHORTAGE_S", 0.3)
    system, gate = cluster.daemon.system, cluster.fifo("gate")
    assert cluster.launch(1, f"read word < {gate}; exit 3") == 0
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(cluster.daemon.wait)
        try:
            with monkeypatch.context() as patch:
                patch.setattr(threading.Thread, "start", failing(RuntimeError(NO_THREAD)))
                system.kill(m.REPORTER)
                until(lambda: system.whereis(application.ROOT) is None, 10)
                gate.write_text("go\n")
            assert cluster.ended(1).job_rc == 3 << 8
            cluster.ping()
        finally:
            cluster.daemon.request_stop()
        assert waiting.result()


def test_what_finds_no_thread_keeps_no_room_and_no_registration_back(monkeypatch, tmp_path):
    lingering, size_mib = Lingering([0]), inventory.hardware(str(tmp_path)).tmp_disk_mib
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", failing(RuntimeError(NO_THREAD)))
        assert not any(lingering.begin(7, print) for _ in range(OF_ONE_USER))
        assert inventory.hardware(str(tmp_path)).tmp_disk_mib == size_mib
    assert lingering.begin(7, lambda: None)


def test_a_launch_without_open_files_names_them_and_leaves_nothing_to_begin_later(cluster, monkeypatch):
    monkeypatch.setattr(ZygoteProcess, "ask", failing(OSError(errno.EMFILE, os.strerror(errno.EMFILE))))
    verdict = verdict_of(MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=cluster.launch(1, "true")))
    assert (verdict.error, verdict.drains) == ("Out of processes or open files", True)
    assert not list((cluster.place / "spool").glob("job*"))


def test_a_node_whose_jobs_find_no_manager_is_drained_with_the_cause():
    core = World(nodes=1)
    node = core.cluster.nodes["n1"]
    state = core.cluster.with_(nodes=core.cluster.nodes.set("n1", node.with_(facts=node.facts.with_(is_flurm=True))))
    call = reports.batch_complete(BatchComplete(job_id=4, slurm_rc=4019, node_name="n1"), context(0, state=state))
    assert "out of processes" in call.command.drain_reason


@pytest.mark.parametrize(("number", "reason"), [(errno.EROFS, "cannot be written"), (errno.ENOSPC, "is full")])
def test_a_spool_that_takes_no_step_of_srun_drains_the_node(cluster, monkeypatch, number, reason):
    monkeypatch.setattr(spool, "create", failing(OSError(number, os.strerror(number))))
    srun = Srun(cluster.signer, step_of(1))
    try:
        assert ask(cluster, srun.request("true")) != 0
    finally:
        srun.close()
    assert cluster.controller.wait_for(MessageType.REQUEST_UPDATE_NODE).record.reason == f"SlurmdSpoolDir {reason}"


def test_a_registration_says_whether_silence_is_its_only_reason():
    cluster = InProcess()
    cluster.config.write_text(f"{cluster.config.read_text()}[flurm.slurmd]\nheartbeat_interval = 200\n")
    cluster.start()

    def is_unheard():
        return reports.register(cluster.controller.wait_for(REGISTRATION).record, context(0)).command.unheard

    try:
        assert [is_unheard(), is_unheard()] == [False, True]
        cluster.node.ask(MessageType.REQUEST_NODE_REGISTRATION_STATUS)
        until(lambda: not is_unheard(), 10)
    finally:
        cluster.close()


def test_a_machine_that_is_its_node_no_longer_ends_its_jobs_and_reports_no_end():
    cluster = InProcess()
    cluster.config.write_text(f"{cluster.config.read_text()}[flurm.slurmd]\nheartbeat_interval = 200\n")
    cluster.start()
    try:
        up = cluster.fifo("up")
        cluster.launch(7, "echo ready > up; sleep 1000")
        up.read_text()
        refusal = ReturnCode(return_code=Errno.ESLURM_DUPLICATE_JOB_ID)
        cluster.controller.answers = lambda heard: (MessageType.RESPONSE_SLURM_RC, refusal)
        until(lambda: not list((cluster.place / "spool").glob("job*")), 10)
        assert not cluster.controller.drain(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT)
    finally:
        cluster.close()


def test_but_not_the_steps_that_srun_has_begun_there_for_jobs_that_go_on():
    cluster = InProcess()
    cluster.config.write_text(f"{cluster.config.read_text()}[flurm.slurmd]\nheartbeat_interval = 200\n")
    cluster.start()
    srun = Srun(cluster.signer, step_of(8))
    try:
        up, go = cluster.fifo("up"), cluster.fifo("go")
        cluster.launch(7, "echo ready > up; sleep 1000")
        up.read_text()
        cluster.node.ask(MessageType.REQUEST_LAUNCH_TASKS, srun.request("sh", "-c", f"read x < {go}; exit 3"))
        srun.connect()
        srun.launched()
        refusal = ReturnCodeText(return_code=Errno.ESLURM_DUPLICATE_JOB_ID, err_msg="7,8")
        cluster.controller.answers = lambda heard: (MessageType.RESPONSE_SLURM_RC_MSG, refusal)
        until(lambda: not list((cluster.place / "spool").glob("job*.batch")), 10)
        go.write_text("go\n")
        assert cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record.step_rc == 3 << 8
    finally:
        srun.close()
        cluster.close()

"""Tests of a node that is out of threads, file descriptors or spool space, or has lost its controller."""

import errno
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from flurm.app import flurmd
from flurm.bridge.nodes import reports
from flurm.node import inventory, spool
from flurm.node.daemon import messages as m
from flurm.node.daemon.slow_requests import MAX_REQUESTS_PER_USER, SlowRequestPool
from flurm.node.zygote_process import ZygoteProcess
from flurm.slurm.launch.return_codes import parse_launch_response
from flurm.util.os_errors import NO_THREAD_MESSAGE
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import BatchComplete, ReturnCode, ReturnCodeText
from tests.support.bridge.request_helpers import make_request_context
from tests.support.core.world import World
from tests.support.flurmd.fake_srun import FakeSrun, launch_tasks, srun_step_id
from tests.support.flurmd.in_process import InProcessCluster
from tests.support.waiting import wait_until

REGISTRATION = MessageType.MESSAGE_NODE_REGISTRATION_STATUS


@pytest.fixture
def cluster():
    cluster = InProcessCluster()
    cluster.start()
    cluster.controller.wait_for(REGISTRATION)
    yield cluster
    cluster.close()


def raising(error):
    """Return a function that raises `error`."""

    def fail(*_):
        raise error

    return fail


def test_daemon_survives_temporary_thread_shortage(cluster, monkeypatch):
    monkeypatch.setattr(flurmd, "SHORTAGE_RETRY_DELAY_S", 0.3)
    system, gate = cluster.daemon.system, cluster.fifo("gate")
    assert cluster.launch(1, f"read word < {gate}; exit 3") == 0

    def start_only_for_controller(thread, start=threading.Thread.start):
        """Spare the fake controller, which runs in this process and may get a registration at any time."""
        if getattr(thread._target, "__self__", None) is not cluster.controller:
            raise RuntimeError(NO_THREAD_MESSAGE)
        start(thread)

    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(cluster.daemon.wait)
        try:
            with monkeypatch.context() as patch:
                patch.setattr(threading.Thread, "start", start_only_for_controller)
                system.kill(m.REPORTER)
                wait_until(lambda: system.whereis(flurmd.ROOT) is None, 10)
                gate.write_text("go\n")
            assert cluster.wait_for_completion(1).job_rc == 3 << 8
            cluster.ping()
        finally:
            cluster.daemon.request_stop()
        assert waiting.result()


def test_thread_start_failure_leaks_no_slot_and_does_not_block_registration(monkeypatch, tmp_path):
    long_requests, size_mib = SlowRequestPool([0]), inventory.detect_hardware(str(tmp_path)).tmp_disk_mib
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", raising(RuntimeError(NO_THREAD_MESSAGE)))
        assert not any(long_requests.try_start(7, print) for _ in range(MAX_REQUESTS_PER_USER))
        assert inventory.detect_hardware(str(tmp_path)).tmp_disk_mib == size_mib
    assert long_requests.try_start(7, lambda: None)


def test_launch_without_file_descriptors_drains_node_and_leaves_no_spool_entry(cluster, monkeypatch):
    monkeypatch.setattr(ZygoteProcess, "send_request", raising(OSError(errno.EMFILE, os.strerror(errno.EMFILE))))
    outcome = parse_launch_response(MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=cluster.launch(1, "true")))
    assert (outcome.error, outcome.drains) == ("Out of processes or open files", True)
    assert not list((cluster.directory / "spool").glob("job*"))


def test_node_that_cannot_start_stepd_is_drained_with_reason():
    core = World(nodes=1)
    node = core.cluster.nodes["n1"]
    state = core.cluster.with_(nodes=core.cluster.nodes.set("n1", node.with_(facts=node.facts.with_(is_flurm=True))))
    call = reports.batch_complete(
        BatchComplete(job_id=4, slurm_rc=4019, node_name="n1"), make_request_context(0, state=state)
    )
    assert "out of processes" in call.command.drain_reason


@pytest.mark.parametrize(("error_code", "reason"), [(errno.EROFS, "cannot be written"), (errno.ENOSPC, "is full")])
def test_spool_write_failure_for_srun_step_drains_node(cluster, monkeypatch, error_code, reason):
    monkeypatch.setattr(spool, "create_step", raising(OSError(error_code, os.strerror(error_code))))
    srun = FakeSrun(cluster.signer, srun_step_id(1))
    try:
        assert launch_tasks(cluster, srun.request("true")) != 0
    finally:
        srun.close()
    assert cluster.controller.wait_for(MessageType.REQUEST_UPDATE_NODE).record.reason == f"SlurmdSpoolDir {reason}"


def test_registration_is_flagged_if_caused_only_by_controller_silence():
    cluster = InProcessCluster()
    cluster.config.write_text(f"{cluster.config.read_text()}[flurm.slurmd]\nheartbeat_interval = 200\n")
    cluster.start()

    def is_next_registration_flagged():
        return reports.register(
            cluster.controller.wait_for(REGISTRATION).record, make_request_context(0)
        ).command.no_controller_contact

    try:
        assert [is_next_registration_flagged(), is_next_registration_flagged()] == [False, True]
        cluster.node.call(MessageType.REQUEST_NODE_REGISTRATION_STATUS)
        wait_until(lambda: not is_next_registration_flagged(), 10)
    finally:
        cluster.close()


def test_replaced_node_kills_its_jobs_without_reporting_completion():
    cluster = InProcessCluster()
    cluster.config.write_text(f"{cluster.config.read_text()}[flurm.slurmd]\nheartbeat_interval = 200\n")
    cluster.start()
    try:
        ready = cluster.fifo("up")
        cluster.launch(7, "echo ready > up; sleep 1000")
        ready.read_text()
        refusal = ReturnCode(return_code=Errno.ESLURM_DUPLICATE_JOB_ID)
        cluster.controller.responder = lambda request: (MessageType.RESPONSE_SLURM_RC, refusal)
        wait_until(lambda: not list((cluster.directory / "spool").glob("job*")), 10)
        assert not cluster.controller.drain(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT)
    finally:
        cluster.close()


def test_replaced_node_keeps_srun_steps_of_jobs_that_still_run():
    cluster = InProcessCluster()
    cluster.config.write_text(f"{cluster.config.read_text()}[flurm.slurmd]\nheartbeat_interval = 200\n")
    cluster.start()
    srun = FakeSrun(cluster.signer, srun_step_id(8))
    try:
        ready, gate = cluster.fifo("up"), cluster.fifo("go")
        cluster.launch(7, "echo ready > up; sleep 1000")
        ready.read_text()
        cluster.node.call(MessageType.REQUEST_LAUNCH_TASKS, srun.request("sh", "-c", f"read x < {gate}; exit 3"))
        srun.connect()
        srun.wait_for_launch()
        refusal = ReturnCodeText(return_code=Errno.ESLURM_DUPLICATE_JOB_ID, err_msg="7,8")
        cluster.controller.responder = lambda request: (MessageType.RESPONSE_SLURM_RC_MSG, refusal)
        wait_until(lambda: not list((cluster.directory / "spool").glob("job*.batch")), 10)
        gate.write_text("go\n")
        assert cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record.step_rc == 3 << 8
    finally:
        srun.close()
        cluster.close()

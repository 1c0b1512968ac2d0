"""Tests of the effect of slurm.conf settings on a running flurmd."""

import os
import queue
import signal
import time

import pytest

from flurm.net import rpc
from flurm.node.daemon.prolog_epilog import PrologEpilogRunner
from flurm.node.inventory import core_cpus
from flurm.node.prolog_epilog import ProgramSettings
from protocol.constants import JobStateFlag, MessageType
from protocol.messages.nodes import RebootRequest
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


@thorough_only
@pytest.mark.keys("PrologTimeout", "SchedulerParameters.nohold_on_prolog_fail")
def test_prolog_timeout_requeues_without_hold_under_nohold_on_prolog_fail(site):
    site.append_conf("PrologTimeout=1", "SchedulerParameters=nohold_on_prolog_fail")
    site.write_script("prolog", "exec sleep 60")
    site.start()
    site.launch(7, "echo ran")
    assert site.controller.wait_for(MessageType.REQUEST_JOB_REQUEUE, 7).record.flags == JobStateFlag.LAUNCH_FAILED


@thorough_only
@pytest.mark.keys("EpilogTimeout", "PrologEpilogTimeout")
@pytest.mark.parametrize("key", ["EpilogTimeout", "PrologEpilogTimeout"])
def test_epilog_timeout_is_reported_as_failure(site, key):
    site.append_conf(f"{key}=1")
    site.write_script("epilog", "exec sleep 60")
    site.start()
    site.launch(7, "true")
    site.wait_for_completion(7)
    site.terminate(7)
    assert site.wait_for_epilog(7) != 0


@thorough_only
@pytest.mark.keys("PrologFlags.Serial")
@pytest.mark.parametrize(("flags", "concurrency"), [("Alloc", 2), ("Serial", 1)])
def test_serial_flag_runs_prologs_one_at_a_time(site, flags, concurrency):
    site.append_conf(f"PrologFlags={flags}")
    site.write_script(
        "prolog", f"mkdir {site.directory}/in.$SLURM_JOB_ID; while [ ! -e {site.directory}/go ]; do sleep 0.05; done"
    )
    site.start()
    site.launch(7, "true")
    site.launch(8, "true")
    wait_until(lambda: len(list(site.directory.glob("in.*"))) >= concurrency)
    time.sleep(0.3)  # Time for the second prolog to start, if it can.
    assert len(list(site.directory.glob("in.*"))) == concurrency
    (site.directory / "go").touch()
    assert {site.wait_for_completion(7).job_rc, site.wait_for_completion(8).job_rc} == {0}


@thorough_only
@pytest.mark.keys("HealthCheckTimeout")
def test_health_check_timeout_does_not_block_registration(site):
    site.append_conf("HealthCheckTimeout=1")
    site.write_script("health", "exec sleep 60")
    site.start()
    site.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, timeout_s=15)
    assert "health check failed" in site.log.read_text()


@thorough_only
@pytest.mark.keys("SlurmdParameters.shutdown_on_reboot")
def test_shutdown_on_reboot_stops_daemon(site):
    site.append_conf("SlurmdParameters=shutdown_on_reboot")
    site.start()
    with pytest.raises(rpc.NoResponseError):
        site.node.call(MessageType.REQUEST_REBOOT_NODES, RebootRequest(node_list="n1"))
    assert site.process.wait(20) == 0


@thorough_only
@pytest.mark.keys("KillWait")
@pytest.mark.parametrize(("kill_wait", "killed_by"), [(60, 0), (1, signal.SIGKILL)])
def test_kill_wait_sets_grace_period(site, kill_wait, killed_by):
    site.append_conf(f"KillWait={kill_wait}")
    site.start()
    ready = site.fifo("ready")
    site.launch(7, f"trap 'sleep 2; exit 0' TERM; echo > {ready}; while :; do sleep 0.1; done")
    ready.read_text()
    site.terminate(7)
    assert os.waitstatus_to_exitcode(site.wait_for_completion(7).job_rc) == -killed_by


@thorough_only
@pytest.mark.keys("TaskPlugin")
@pytest.mark.skipif(len(core_cpus()) < 2, reason="this machine has one processor")
def test_cpu_binding_starts_after_reconfigure_to_task_affinity(site):
    def is_bound(job_id):
        site.launch(job_id, "nproc", cores=len(core_cpus()))
        site.wait_for_completion(job_id)
        return int(site.output(job_id)) < len(os.sched_getaffinity(0))

    site.hardware = ()  # Use the machine's real hardware.
    site.append_conf("TaskPlugin=task/none")
    site.start()
    assert not is_bound(7)
    conf = site.directory / "slurm.conf"
    conf.write_text(conf.read_text().replace("task/none", "task/affinity"))
    site.process.send_signal(signal.SIGHUP)
    wait_until(lambda: "reconfigured" in site.log.read_text())
    assert is_bound(8)


def test_running_prolog_is_reported_if_controller_requests_it_later(tmp_path):
    results = queue.SimpleQueue()
    runner = PrologEpilogRunner(lambda: ProgramSettings(prolog=("/bin/sh",)), results.put, str(tmp_path))
    runner.start_prolog((7, 0), {})
    runner.start_prolog((7, 0), {}, report=True)
    assert runner.on_prolog_finished(results.get(timeout=60))

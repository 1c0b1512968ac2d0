"""What keys of slurm.conf change about a node, with a daemon that reads them."""

import os
import queue
import signal
import time

import pytest

from actors.node_daemon.around import Around
from flurm.net import rpc
from flurm.node.inventory import core_cpus
from flurm.node.programs import Programs
from protocol.constants import JobStateFlag, MessageType
from protocol.messages.nodes import RebootRequest
from tests.application.controllers import until
from tests.thorough import thorough_only


@pytest.mark.keys("PrologTimeout", "SchedulerParameters.nohold_on_prolog_fail")
def test_a_prolog_that_takes_too_long_has_failed_and_the_site_says_whether_the_job_is_held(site):
    site.sets("PrologTimeout=1", "SchedulerParameters=nohold_on_prolog_fail")
    site.program("prolog", "exec sleep 60")
    site.start()
    site.launch(7, "echo ran")
    assert site.controller.wait_for(MessageType.REQUEST_JOB_REQUEUE, 7).record.flags == JobStateFlag.LAUNCH_FAILED


@thorough_only
@pytest.mark.keys("EpilogTimeout", "PrologEpilogTimeout")
@pytest.mark.parametrize("key", ["EpilogTimeout", "PrologEpilogTimeout"])
def test_an_epilog_that_takes_too_long_has_failed(site, key):
    site.sets(f"{key}=1")
    site.program("epilog", "exec sleep 60")
    site.start()
    site.launch(7, "true")
    site.ended(7)
    site.terminate(7)
    assert site.epilog(7) != 0


@thorough_only
@pytest.mark.keys("PrologFlags.Serial")
@pytest.mark.parametrize(("flags", "at_once"), [("Alloc", 2), ("Serial", 1)])
def test_prologs_run_one_at_a_time_where_the_site_wants_that(site, flags, at_once):
    site.sets(f"PrologFlags={flags}")
    site.program("prolog", f"mkdir {site.place}/in.$SLURM_JOB_ID; while [ ! -e {site.place}/go ]; do sleep 0.05; done")
    site.start()
    site.launch(7, "true")
    site.launch(8, "true")
    until(lambda: len(list(site.place.glob("in.*"))) >= at_once)
    time.sleep(0.3)  # in which the other one would begin
    assert len(list(site.place.glob("in.*"))) == at_once
    (site.place / "go").touch()
    assert {site.ended(7).job_rc, site.ended(8).job_rc} == {0}


@pytest.mark.keys("HealthCheckTimeout")
def test_a_health_check_that_takes_too_long_holds_no_node_up(site):
    site.sets("HealthCheckTimeout=1")
    site.program("health", "exec sleep 60")
    site.start()
    site.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, patience_s=15)
    assert "health check failed" in site.log.read_text()


@thorough_only
@pytest.mark.keys("SlurmdParameters.shutdown_on_reboot")
def test_a_daemon_ends_with_its_node_where_the_site_wants_that(site):
    site.sets("SlurmdParameters=shutdown_on_reboot")
    site.start()
    with pytest.raises(rpc.NoAnswer):
        site.node.ask(MessageType.REQUEST_REBOOT_NODES, RebootRequest(node_list="n1"))
    assert site.process.wait(20) == 0


@thorough_only
@pytest.mark.keys("KillWait")
@pytest.mark.parametrize(("kill_wait", "killed_by"), [(60, 0), (1, signal.SIGKILL)])
def test_a_job_has_as_long_to_end_as_the_site_gives_it(site, kill_wait, killed_by):
    site.sets(f"KillWait={kill_wait}")
    site.start()
    ready = site.fifo("ready")
    site.launch(7, f"trap 'sleep 2; exit 0' TERM; echo > {ready}; while :; do sleep 0.1; done")
    ready.read_text()
    site.terminate(7)
    assert os.waitstatus_to_exitcode(site.ended(7).job_rc) == -killed_by


@pytest.mark.keys("TaskPlugin")
@pytest.mark.skipif(len(core_cpus()) < 2, reason="this machine has one processor")
def test_jobs_are_bound_to_their_cpus_from_when_the_site_wants_that(site):
    def is_bound(job_id):
        site.launch(job_id, "nproc", cores=len(core_cpus()))
        site.ended(job_id)
        return int(site.output(job_id)) < len(os.sched_getaffinity(0))

    site.hardware = ()  # a machine that is what it says
    site.sets("TaskPlugin=task/none")
    site.start()
    assert not is_bound(7)
    conf = site.place / "slurm.conf"
    conf.write_text(conf.read_text().replace("task/none", "task/affinity"))
    site.process.send_signal(signal.SIGHUP)
    until(lambda: "reconfigured" in site.log.read_text())
    assert is_bound(8)


def test_a_prolog_that_a_launch_has_begun_is_reported_once_the_controller_asks_for_it(tmp_path):
    told = queue.SimpleQueue()
    around = Around(lambda: Programs(prolog=("/bin/sh",)), told.put, str(tmp_path))
    around.prepare((7, 0), {})
    around.prepare((7, 0), {}, reported=True)
    assert around.prepared(told.get(timeout=60))

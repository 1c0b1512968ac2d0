"""Real daemons report stuck actors and outages, and recover from them."""

import contextlib
import importlib
import json
import os
import shlex
import signal
import threading

import pytest

from flurm.controller.gateway.messages import GATEWAY
from flurm.controller.health import create_watchdog
from flurm.controller.read_replica.messages import REPLICA
from flurm.otp import PERMANENT
from flurm.watchdog.policy import StallRule
from supervisors import stall_rules
from tests.support.controller.in_process import http_get, running_controller
from tests.support.faults.daemons import Daemons
from tests.support.faults.ha_cluster import CLUSTER_DIR, HaCluster, ha_skip_reason
from tests.support.flurmd.in_process import InProcessCluster
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = pytest.mark.timeout(600)  # The timeouts of the watchdog grow on a busy host.

TIMEOUT_S = 280
FREEZE_ONCE = "system.send_sys_request('{}', 'replace_state', lambda _: __import__('time').sleep(9999)) and None"
FREEZE_ALWAYS = """
import time, actors.jobs.timers
actors.jobs.timers.JobTimers.handle = lambda *_: time.sleep(9999)
"""
SHORTEN_TIMEOUTS = "system.env.watchdog._timeout_factor = lambda: 0.1"


def test_routes_and_metrics_follow_a_stuck_actor(tmp_path):
    rule = StallRule(0.01, 0.02, can_restart=False, is_essential=True)
    release = threading.Event()
    with running_controller(tmp_path) as controller, contextlib.ExitStack() as cleanup:
        watchdog = controller.system.env.watchdog = create_watchdog(controller.system, {"flurm_job_manager": rule})

        def statuses():
            watchdog.wait(threading.Event(), 0)
            return [http_get(controller, f"/health{path}")[0] for path in ("", "/ready", "/live")]

        wait_until(lambda: statuses() == [200] * 3)
        cleanup.callback(release.set)
        controller.system.send_sys_request("flurm_job_manager", "replace_state", lambda state: release.wait() and state)
        wait_until(lambda: statuses() == [503] * 3)
        assert json.loads(http_get(controller, "/health")[1])["stuck"] == {"flurm_job_manager": "no progress"}
        assert {"flurm_healthy 0.0", "flurm_stuck_actors 1.0"} <= set(http_get(controller, "/metrics")[1].splitlines())
        release.set()
        wait_until(lambda: statuses() == [200] * 3)


@pytest.mark.parametrize(
    ("root", "rules"),
    [("flurm_sup", stall_rules.CONTROLLER), ("flurmd_sup", stall_rules.FLURMD), ("flurmdbd_sup", stall_rules.FLURMDBD)],
)
def test_every_permanent_actor_has_a_rule_and_every_rule_an_actor(root, rules):
    def workers(module):
        for child in importlib.import_module(module).SPEC.children:
            if child.start.endswith(":SPEC"):
                yield from workers(child.start.partition(":")[0])
            elif child.restart == PERMANENT:
                yield child.id if child.id in rules else child.start.partition(":")[2]

    assert set(workers(f"supervisors.{root}")) == set(rules) - {REPLICA, GATEWAY}  # These start on demand.


@thorough_only
def test_single_controller_recovers_from_a_frozen_job_manager():
    with Daemons() as cluster:
        cluster.wait_for_node()
        before = cluster.client.submit("sleep 5")
        cluster.evaluate(FREEZE_ONCE.format("flurm_job_manager"))
        cluster.wait_until("it is reported", lambda: "actor is stuck" in cluster.log.read_text(), TIMEOUT_S)
        assert cluster.fetch_json("/health")["status"] == "unhealthy"
        assert cluster.fetch_json("/health/live") == {"live": True}
        assert "flurm_job_manager: no progress" in cluster.run("status").stdout
        cluster.wait_until("it is restarted", lambda: "restarting a stuck actor" in cluster.log.read_text(), TIMEOUT_S)
        cluster.wait_until("it is healthy", lambda: cluster.fetch_json("/health")["status"] == "healthy")
        jobs = cluster.wait_for_jobs({before, cluster.client.submit("true")}, TIMEOUT_S)
        assert [job.exit_code for job in jobs.values()] == [0, 0]


@thorough_only
@pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason()))
def test_three_controllers_recover_from_a_worker_that_freezes_after_every_restart():
    with HaCluster() as cluster:
        leader = cluster.wait_for_leader()
        cluster.wait_for_nodes()
        submit = "sbatch --parsable -o /dev/null --wrap 'sleep 5'"
        jobs = [cluster.command(submit)]
        cluster.flurm(f"eval --config {cluster.config_path(leader)} {shlex.quote(FREEZE_ALWAYS)}")
        log = cluster.sandbox.host_path(f"{CLUSTER_DIR}/{leader}.out.log")
        cluster.wait_until("it steps down", lambda: "because an actor is stuck" in log.read_text(), TIMEOUT_S)
        cluster.wait_for_leader(other_than=leader)
        jobs.append(cluster.command(f"SLURM_CONF={cluster.write_slurm_conf(leader)} {submit}"))
        completed = "squeue -h -t COMPLETED -S i -o %A"
        cluster.wait_until("both jobs complete", lambda: cluster.command(completed).split() == jobs, TIMEOUT_S)


@thorough_only
def test_controller_exits_for_its_service_manager_and_keeps_its_jobs():
    with Daemons(command_prefix=("env", "FLURM_EXIT_WHEN_STUCK=1")) as cluster:
        cluster.wait_for_node()
        job = cluster.client.submit("sleep 5")
        cluster.evaluate(SHORTEN_TIMEOUTS)
        cluster.evaluate(FREEZE_ONCE.format("flurm_consensus"))
        assert cluster.controller.wait(TIMEOUT_S) == 1
        assert "exiting because a stuck actor cannot be restarted" in cluster.log.read_text()
        cluster.start()
        assert cluster.wait_for_jobs({job}, TIMEOUT_S)[job].exit_code == 0


@thorough_only
def test_failing_launches_make_the_controller_unhealthy_but_leave_it_ready():
    with Daemons() as cluster:
        cluster.wait_for_node()
        swap = "from flurm.bridge.nodes import launch as m; m.batch_launch, m.old = vars(m).get('old'), m.batch_launch"
        cluster.evaluate(swap)
        jobs = {cluster.client.submit("true") for _ in range(3)}
        cluster.wait_until("it is unhealthy", lambda: cluster.fetch_json("/health")["status"] == "unhealthy")
        assert "TypeError" in cluster.run("status").stdout
        assert "TypeError" not in cluster.fetch_json("/health")["launch_failure"]
        assert cluster.fetch_json("/health/ready") == {"ready": True}
        cluster.evaluate(swap)
        cluster.wait_for_jobs(jobs)
        assert cluster.fetch_json("/health")["status"] == "healthy"


@thorough_only
def test_silence_of_all_nodes_makes_the_controller_unhealthy_but_leaves_it_ready():
    with Daemons(heartbeat_interval=1000) as cluster:
        cluster.wait_for_node()
        os.kill(cluster.node_pid(), signal.SIGTERM)
        cluster.wait_until("it is unhealthy", lambda: cluster.fetch_json("/health")["status"] == "unhealthy")
        assert "no node responds" in cluster.run("status").stdout
        assert cluster.fetch_json("/health/ready") == {"ready": True}


def test_flurmd_reports_a_job_that_ended_while_its_reporter_was_frozen(monkeypatch):
    monkeypatch.setitem(stall_rules.FLURMD, "flurmd_reporter", StallRule(0.01, 0.02))
    release = threading.Event()
    with contextlib.closing(InProcessCluster()) as cluster, contextlib.ExitStack() as cleanup:
        cluster.start()
        cleanup.callback(release.set)
        cluster.daemon.system.send_sys_request("flurmd_reporter", "replace_state", lambda _: release.wait())
        cluster.launch(7, "exit 9")
        threading.Thread(target=cluster.daemon.wait, daemon=True).start()
        assert cluster.wait_for_completion(7).job_rc == 9 << 8

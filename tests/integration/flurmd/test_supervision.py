"""Tests that crashes of flurmd's actors are invisible to controllers and jobs."""

import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from structlog.testing import capture_logs

from flurm.app.flurmd import NodeDaemon
from flurm.cli.daemons import serving
from flurm.config import load
from flurm.node.daemon import messages as m
from flurm.node.daemon.controllers import retry_delay_s
from flurm.slurm.launch.spec import StepKey
from protocol.messages.nodes import PingResponse
from tests.support.flurmd.fake_controller import TIMEOUT_S
from tests.support.flurmd.in_process import InProcessCluster
from tests.thorough import thorough_only


@pytest.fixture
def cluster():
    cluster = InProcessCluster()
    cluster.start()
    yield cluster
    cluster.close()


@thorough_only
@pytest.mark.parametrize(
    "name",
    [
        "flurmd_steps",
        "flurmd_reporter",
        "flurmd_sruns",
        "flurmd_registrar",
        "flurmd_leases",
        "flurmd_gpus",
        "flurmd_copies",
        "flurmd_storage",
        "flurmd_scrubber",
        "flurmd_conversions",
    ],
)
def test_job_is_reported_after_crash_of_any_actor(cluster, name):
    ready, gate = cluster.fifo("up"), cluster.fifo("go")
    cluster.launch(7, "echo ready > up; cat go; exit 9")
    ready.read_text()
    before = cluster.daemon.system.whereis(name)
    cluster.daemon.system.crash(name)
    deadline_s = time.monotonic() + TIMEOUT_S
    while cluster.daemon.system.whereis(name) in (None, before):
        assert time.monotonic() < deadline_s
        time.sleep(0.01)
    gate.write_text("on\n")
    assert cluster.wait_for_completion(7).job_rc == 9 << 8


def test_requests_are_served_again_after_the_pool_of_handlers_was_killed(cluster):
    assert cluster.daemon.system.kill("flurmd_handler_pool")
    assert isinstance(cluster.ping(), PingResponse)


def test_failure_to_write_reported_marker_crashes_no_actor(cluster):
    gate, system = cluster.fifo("go"), cluster.daemon.system
    cluster.launch(7, "cat go")
    (cluster.directory / "spool" / StepKey(7).name / "reported").symlink_to("nowhere/reported")
    before = system.whereis(m.STEPS)
    gate.write_text("on\n")
    cluster.wait_for_completion(7)
    system.cast(m.STEPS, m.Acknowledged(StepKey(7)))  # The reporter would send this eventually.
    assert system.call(m.STEPS, m.ListSteps(), TIMEOUT_S) == ()
    assert system.whereis(m.STEPS) == before


def test_retry_delay_stays_capped_after_many_failures():
    assert [retry_delay_s(failures, 10.0) for failures in (1, 2, 3, 7, 1025, 100_000)] == [0.2, 0.4, 0.8, 10, 10, 10]


@pytest.fixture
def unstarted_daemon(monkeypatch):
    """Yield an unstarted daemon and its signal handlers, which are captured instead of installed."""
    cluster, actions = InProcessCluster(), {}
    monkeypatch.setattr(serving, "install_signal_handlers", actions.update)
    yield cluster.create_daemon(), actions
    cluster.controller.close()
    shutil.rmtree(cluster.directory)


def test_daemon_exits_1_when_root_supervisor_dies(unstarted_daemon):
    daemon, _ = unstarted_daemon
    assert serving.serve_node(daemon, None, notify_ready=lambda: daemon.system.kill("flurmd_sup")) == 1


def test_daemon_exits_0_on_sigterm(unstarted_daemon):
    daemon, actions = unstarted_daemon
    assert serving.serve_node(daemon, None, notify_ready=lambda: actions[signal.SIGTERM]()) == 0


def test_reconfigure_keeps_name_port_and_spool_and_applies_other_settings():
    cluster = InProcessCluster()
    overrides = {"munge_key": str(cluster.key), "slurmd.node_name": "n1", "slurmd.slurmd_port": cluster.port}
    overrides |= {"slurmd.spool_dir": str(cluster.directory / "spool")}
    overrides |= {"slurmd.controllers": [f"{host}:{port}" for host, port in cluster.controllers]}
    cluster.daemon = NodeDaemon(lambda: load(cluster.config, overrides=overrides), bind="127.0.0.1")
    cluster.daemon.start()
    try:
        overrides |= {"slurmd.node_name": "n2", "slurmd.slurmd_port": 1, "kill_wait": 7}
        overrides |= {"slurmd.spool_dir": str(cluster.directory / "elsewhere")}
        with capture_logs() as logged:
            cluster.daemon.reconfigure()
        settings = cluster.daemon.system.env.settings
    finally:
        cluster.close()
    assert (settings.node_name, settings.port, settings.spool_dir) == (
        "n1",
        cluster.port,
        str(cluster.directory / "spool"),
    )
    assert settings.kill_wait_s == 7
    restart_keys = [
        entry["key"] for entry in logged if entry["event"] == "restart the node daemon to apply the changed setting"
    ]
    assert restart_keys == ["node_name", "port", "spool_dir"]


def test_sighup_during_startup_is_handled_afterwards(unstarted_daemon, monkeypatch):
    (daemon, actions), sighups = unstarted_daemon, []
    start = daemon.start

    def start_with_sighup():
        sighups.append(thread.submit(actions[signal.SIGHUP]))
        start()

    def stop_after_sighup():
        sighups[0].exception(TIMEOUT_S)
        daemon.request_stop()

    monkeypatch.setattr(daemon, "start", start_with_sighup)
    with ThreadPoolExecutor(1) as thread, capture_logs() as logged:
        serving.serve_node(daemon, None, stop_after_sighup)
    assert "node daemon reconfigured" in [entry["event"] for entry in logged]

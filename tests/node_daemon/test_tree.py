"""The daemon's own processes die, and nobody outside notices."""

import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from structlog.testing import capture_logs

from actors.node_daemon import messages as m
from actors.node_daemon.application import NodeDaemon
from actors.node_daemon.controllers import retry_delay_s
from flurm.cli.daemons import serving
from flurm.config import load
from flurm.net import rpc
from flurm.node.spec import StepKey
from protocol.constants import MessageType
from protocol.messages.nodes import PingResponse
from tests.node_daemon.conftest import Cluster
from tests.node_daemon.controller import PATIENCE_S


class InProcess(Cluster):
    """The daemon as an object of this process instead of a program."""

    def make(self):
        overrides = {
            "munge_key": str(self.key),
            "slurmd.node_name": "n1",
            "slurmd.slurmd_port": self.port,
            "slurmd.spool_dir": str(self.place / "spool"),
            "slurmd.controllers": [f"{host}:{port}" for host, port in self.controllers],
        }
        self.daemon = NodeDaemon(lambda: load(self.config, overrides=overrides), bind="127.0.0.1")
        return self.daemon

    def start(self, *more):
        self.make().start()

    def ping(self):
        """Ask until somebody answers."""
        give_up_s = time.monotonic() + PATIENCE_S
        while True:
            try:
                return rpc.call(
                    self.node.address, MessageType.REQUEST_PING, None, version=0x2A00, signer=self.signer, timeout_s=1
                ).body
            except rpc.Unreachable:
                assert time.monotonic() < give_up_s

    def stop(self, signum=0):
        self.daemon.stop()
        return 0

    def close(self):
        self.process = self
        super().close()

    def poll(self):
        return None


@pytest.fixture
def cluster():
    cluster = InProcess()
    cluster.start()
    yield cluster
    cluster.close()


@pytest.mark.parametrize("name", ["flurmd_steps", "flurmd_reporter", "flurmd_sruns", "flurmd_registrar"])
def test_a_running_job_is_reported_whichever_process_crashes_meanwhile(cluster, name):
    up, go = cluster.fifo("up"), cluster.fifo("go")
    cluster.launch(7, "echo ready > up; cat go; exit 9")
    up.read_text()
    before = cluster.daemon.system.whereis(name)
    cluster.daemon.system.crash(name)
    give_up_s = time.monotonic() + PATIENCE_S
    while cluster.daemon.system.whereis(name) in (None, before):
        assert time.monotonic() < give_up_s
        time.sleep(0.01)
    go.write_text("on\n")
    assert cluster.ended(7).job_rc == 9 << 8


def test_requests_are_served_again_after_the_pool_of_handlers_was_killed(cluster):
    assert cluster.daemon.system.kill("flurmd_handler_pool")
    assert isinstance(cluster.ping(), PingResponse)


def test_a_spool_that_takes_no_mark_of_a_report_ends_no_process(cluster):
    go, system = cluster.fifo("go"), cluster.daemon.system
    cluster.launch(7, "cat go")
    (cluster.place / "spool" / StepKey(7).name / "reported").symlink_to("nowhere/reported")
    before = system.whereis(m.STEPS)
    go.write_text("on\n")
    cluster.ended(7)
    system.cast(m.STEPS, m.Acknowledged(StepKey(7)))  # as the reporter does, sooner or later
    assert system.call(m.STEPS, m.ListSteps(), PATIENCE_S) == ()
    assert system.whereis(m.STEPS) == before


def test_controllers_may_stay_away_for_days():
    assert [retry_delay_s(failures, 10.0) for failures in (1, 2, 3, 7, 1025, 100_000)] == [0.2, 0.4, 0.8, 10, 10, 10]


@pytest.fixture
def unstarted(monkeypatch):
    """A daemon for `serve_node`, and what it has done on signals; this process's own stay as they are."""
    cluster, actions = InProcess(), {}
    monkeypatch.setattr(serving, "on_signals", actions.update)
    yield cluster.make(), actions
    cluster.controller.close()
    shutil.rmtree(cluster.place)


def test_a_daemon_whose_tree_gives_up_fails_so_that_it_is_started_anew(unstarted):
    daemon, _ = unstarted
    assert serving.serve_node(daemon, None, served=lambda: daemon.system.kill("flurmd_sup")) == 1


def test_a_daemon_that_is_told_to_end_has_not_failed(unstarted):
    daemon, actions = unstarted
    assert serving.serve_node(daemon, None, served=lambda: actions[signal.SIGTERM]()) == 0


def test_a_daemon_that_runs_keeps_its_name_port_and_spool_and_takes_the_rest():
    cluster = InProcess()
    said = {"munge_key": str(cluster.key), "slurmd.node_name": "n1", "slurmd.slurmd_port": cluster.port}
    said |= {"slurmd.spool_dir": str(cluster.place / "spool")}
    said |= {"slurmd.controllers": [f"{host}:{port}" for host, port in cluster.controllers]}
    cluster.daemon = NodeDaemon(lambda: load(cluster.config, overrides=said), bind="127.0.0.1")
    cluster.daemon.start()
    try:
        said |= {"slurmd.node_name": "n2", "slurmd.slurmd_port": 1, "kill_wait": 7}
        said |= {"slurmd.spool_dir": str(cluster.place / "elsewhere")}
        with capture_logs() as logged:
            cluster.daemon.reconfigure()
        now = cluster.daemon.system.env.settings
    finally:
        cluster.close()
    assert (now.node_name, now.port, now.spool_dir) == ("n1", cluster.port, str(cluster.place / "spool"))
    assert now.kill_wait_s == 7
    told = [each["key"] for each in logged if each["event"] == "restart the node daemon to apply the changed setting"]
    assert told == ["node_name", "port", "spool_dir"]


def test_a_sighup_during_the_start_is_obeyed_after_it(unstarted, monkeypatch):
    (daemon, actions), sighups = unstarted, []
    start = daemon.start

    def disturbed_start():
        sighups.append(thread.submit(actions[signal.SIGHUP]))
        start()

    def served():
        sighups[0].exception(PATIENCE_S)
        daemon.request_stop()

    monkeypatch.setattr(daemon, "start", disturbed_start)
    with ThreadPoolExecutor(1) as thread, capture_logs() as logged:
        serving.serve_node(daemon, None, served)
    assert "node daemon reconfigured" in [each["event"] for each in logged]

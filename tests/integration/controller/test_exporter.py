"""Exception injection for the HTTP exporter actor, which the simulator does not cover.

After an exception on any kind of message, only the exporter restarts, and it serves again.
"""

import threading

import pytest

from actors.prometheus_exporter import PrometheusExporter, RestartServers
from flurm.app import application
from flurm.cli.common import NotRunningError, control_request
from flurm.otp import ProcessDown
from tests.support.controller.in_process import running_controller
from tests.support.exception_injection import InjectionPoint, find_handled_messages, inject_exceptions
from tests.support.faults import supervision_tree
from tests.support.waiting import wait_until

EXPORTER = "flurm_prometheus_exporter"


def is_serving(controller):
    """Return whether /api/tree responds."""
    try:
        return bool(control_request(controller.config, "/api/tree"))
    except NotRunningError:
        return False


def pids(controller):
    return {name: controller.system.whereis(name) for name in (supervision_tree.ROOT, *supervision_tree.PARENT)}


def test_slow_web_ui_load_does_not_block_controller_startup(tmp_path, monkeypatch):
    loaded, serve = threading.Event(), PrometheusExporter._start_servers
    monkeypatch.setattr(application, "HTTP_TIMEOUT_S", 0.01)
    monkeypatch.setattr(PrometheusExporter, "_start_servers", lambda *args: loaded.wait(100) and serve(*args))
    with running_controller(tmp_path) as controller:
        loaded.set()
        assert controller.listener.is_open
        wait_until(lambda: is_serving(controller), 60)


@pytest.mark.parametrize("when", InjectionPoint)
def test_exporter_serves_again_after_exception(when, tmp_path):
    pending_faults = set()

    def choose(process, kind):
        return when if kind[:2] in pending_faults and not pending_faults.discard(kind[:2]) else None

    with inject_exceptions(choose), running_controller(tmp_path) as controller:
        system = controller.system
        wait_until(lambda: all(pids(controller).values()) and is_serving(controller))
        channels = {channel for channel, _ in find_handled_messages(PrometheusExporter)} - {"cast", "continue"}
        assert channels == {"call", "info"}
        for channel in channels:
            before = pids(controller)
            pending_faults.add((EXPORTER, channel))
            if channel == "call":
                with pytest.raises(ProcessDown):
                    system.call(EXPORTER, "status")
            else:
                system.info(EXPORTER, RestartServers())
            wait_until(lambda before=before: system.whereis(EXPORTER) not in (None, before[EXPORTER]))
            after = pids(controller)
            assert {name for name in before if after[name] != before[name]} == supervision_tree.expected_restarts(
                EXPORTER
            )
            wait_until(lambda: is_serving(controller))

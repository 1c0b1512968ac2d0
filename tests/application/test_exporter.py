"""The process that serves HTTP, which no simulation has, raises once at each message: it alone restarts, and serves."""

from __future__ import annotations

import threading

import pytest

from actors.prometheus_exporter import PrometheusExporter, Renew
from flurm import application
from flurm.cli.common import NotRunning, ask
from flurm.otp import ProcessDown
from tests.application.controllers import running, until
from tests.faults import tree
from tests.raising import When, handlers, taken

EXPORTER = "flurm_prometheus_exporter"


def answers(controller):
    """Whether the page of the tree is served."""
    try:
        return bool(ask(controller.config, "/api/tree"))
    except NotRunning:
        return False


def pids(controller):
    return {name: controller.system.whereis(name) for name in (tree.ROOT, *tree.PARENT)}


def test_a_controller_whose_pages_are_slow_to_load_goes_on_and_serves_them_later(tmp_path, monkeypatch):
    loaded, serve = threading.Event(), PrometheusExporter._serve
    monkeypatch.setattr(application, "HTTP_TIMEOUT_S", 0.01)
    monkeypatch.setattr(PrometheusExporter, "_serve", lambda *given: loaded.wait(100) and serve(*given))
    with running(tmp_path) as controller:
        loaded.set()
        assert controller.listener.is_open
        until(lambda: answers(controller), 60)


@pytest.mark.parametrize("when", When)
def test_an_exporter_that_raises_serves_again(when, tmp_path):
    orders = set()

    def choose(process, kind):
        return when if kind[:2] in orders and not orders.discard(kind[:2]) else None

    with handlers(choose), running(tmp_path) as controller:
        system = controller.system
        until(lambda: all(pids(controller).values()) and answers(controller))
        ways = {way for way, _ in taken(PrometheusExporter)} - {"cast", "continue"}
        assert ways == {"call", "info"}
        for way in ways:
            before = pids(controller)
            orders.add((EXPORTER, way))
            if way == "call":
                with pytest.raises(ProcessDown):
                    system.call(EXPORTER, "status")
            else:
                system.info(EXPORTER, Renew())
            until(lambda before=before: system.whereis(EXPORTER) not in (None, before[EXPORTER]))
            after = pids(controller)
            assert {name for name in before if after[name] != before[name]} == tree.restarted(EXPORTER)
            until(lambda: answers(controller))

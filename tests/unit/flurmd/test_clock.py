"""Tests that setting the wall clock back does not affect measured intervals."""

import time
from types import SimpleNamespace

from actors.flurmd.registrar import HEARTBEAT, Registrar
from flurm.controller.base_environment import BaseEnvironment
from flurm.node.daemon.controllers import ControllerClient
from flurm.node.daemon.settings import FlurmdSettings


def test_node_detects_silent_controller_after_clock_is_set_back(monkeypatch):
    settings = FlurmdSettings(node_name="n1", hostname="n1", spool_dir="", controllers=(), heartbeat_s=30)
    state = SimpleNamespace(
        controllers=ControllerClient([], None),
        settings=settings,
        last_registered_s=0,
        has_missing_device=False,
        retry=None,
    )
    registered = []
    registrar = SimpleNamespace(_register=registered.append, send_after=lambda *_: None)
    state.controllers.record_contact()
    now_s, monotonic_s = time.time(), time.monotonic()
    with monkeypatch.context() as patch:
        clock = SimpleNamespace(time=lambda: now_s - 3600, monotonic=lambda: monotonic_s + 30)
        patch.setattr("actors.flurmd.registrar.time", clock)
        Registrar.handle_info(registrar, HEARTBEAT, state)
    assert registered == [state]


def test_controller_uptime_is_correct_after_clock_is_set_back():
    env = SimpleNamespace(started_s=7200, started_monotonic_s=5)
    env.clock = SimpleNamespace(time=lambda: 3610, monotonic=lambda: 15)
    assert BaseEnvironment.uptime_s.fget(env) == 10

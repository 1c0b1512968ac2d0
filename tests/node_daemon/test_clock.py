"""A clock that is set back changes no interval."""

import time
from types import SimpleNamespace

from actors.node_daemon.controllers import Controllers
from actors.node_daemon.registrar import HEARTBEAT, Registrar
from actors.node_daemon.settings import Settings
from actors.surroundings import Surroundings


def test_a_node_notices_silence_though_the_clock_was_set_back(monkeypatch):
    settings = Settings(node_name="n1", hostname="n1", spool_dir="", controllers=(), heartbeat_s=30)
    state = SimpleNamespace(controllers=Controllers([], None), settings=settings, last_s=0, lacks=False, retry=None)
    registered = []
    registrar = SimpleNamespace(_register=registered.append, send_after=lambda *_: None)
    state.controllers.heard()
    now_s, monotonic_s = time.time(), time.monotonic()
    with monkeypatch.context() as patch:
        clock = SimpleNamespace(time=lambda: now_s - 3600, monotonic=lambda: monotonic_s + 30)
        patch.setattr("actors.node_daemon.registrar.time", clock)
        Registrar.handle_info(registrar, HEARTBEAT, state)
    assert registered == [state]


def test_a_controllers_uptime_is_not_negative_after_it():
    env = SimpleNamespace(started_s=7200, started_monotonic_s=5)
    env.clock = SimpleNamespace(time=lambda: 3610, monotonic=lambda: 15)
    assert Surroundings.uptime_s.fget(env) == 10

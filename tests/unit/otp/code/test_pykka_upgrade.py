"""Hot upgrades of plain pykka actors, and pykka references across an upgrade."""

import pykka
import pytest

from flurm.otp import Behaviour
from flurm.otp.upgrade import UpgradeError
from tests.support.otp.upgradable_app import COUNTER, UpgradableApp

PLAIN = """
import pykka

class Counter(pykka.ThreadingActor):
    def __init__(self):
        super().__init__()
        self.count = 0

    def add(self):
        self.count += 1
        return self.count
"""
MIGRATING = (
    PLAIN.replace("self.count", "self.total")
    + """
    vsn = 2

    def code_change(self, old_vsn, state, extra):
        return {"total": state["count"] * 100} if old_vsn == 1 else {"count": state["total"]}
"""
)


@pytest.fixture(params=[Behaviour, pykka.Actor], ids=["patched in place", "swapped"])
def app(request, tmp_path):
    app = UpgradableApp(tmp_path, counter=PLAIN, swapped=request.param)
    yield app
    app.close()


@pytest.fixture
def proxy(app):
    proxy = app.system.actor_ref("a").proxy()
    assert proxy.add().get() == 1
    return proxy


def test_reload_keeps_the_state_and_the_proxy(app, proxy):
    app.write(app.installed, counter=PLAIN.replace("+= 1", "+= 10") + "\n    def added(self): return 'new'\n")
    app.upgrader.reload(f"{app.name}.counter")
    assert (proxy.add().get(), proxy.added().get()) == (11, "new")
    assert proxy.actor_ref in pykka.ActorRegistry.get_by_class(app.counter.Counter)


def test_code_change_migrates_the_attributes_both_ways(app, proxy):
    app.upgrader.upgrade(app.release("2", counter=MIGRATING))
    assert (proxy.add().get(), proxy.total.get()) == (101, 101)
    app.upgrader.rollback()
    assert (proxy.add().get(), proxy.count.get()) == (102, 102)


def test_failed_upgrade_keeps_the_old_code_and_attributes(app, proxy):
    app.accept = lambda: 1 / 0
    with pytest.raises(UpgradeError):
        app.upgrader.upgrade(app.release("2", counter=MIGRATING))
    assert (proxy.add().get(), proxy.count.get()) == (2, 2)


def test_request_during_an_upgrade_runs_the_new_code(app, proxy):
    futures = []
    app.accept = lambda: futures.append(proxy.add())
    app.upgrader.upgrade(app.release("2", counter=MIGRATING))
    assert pykka.get_all(futures) == [101]


def test_restart_after_an_upgrade_runs_the_new_code(app, proxy):
    app.upgrader.upgrade(app.release("2", counter=MIGRATING))
    proxy.actor_ref.stop()
    _, pid, _ = app.system.which_child("sup", "a")
    assert app.system.actor_ref(pid).proxy().total.get() == 0


def test_reference_follows_the_class_swap_of_a_gen_server(tmp_path, request):
    app = UpgradableApp(tmp_path)
    request.addfinalizer(app.close)
    ref = app.system.actor_ref("a")
    ref.ask("add")
    app.upgrader.upgrade(app.release("2", counter=COUNTER.replace("vsn = 1", "vsn = 2")))
    assert (ref.ask("add"), ref.proxy().vsn.get()) == (2, 2)
    assert ref in pykka.ActorRegistry.get_by_class(app.counter.Counter)

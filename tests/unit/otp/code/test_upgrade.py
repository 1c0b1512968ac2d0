"""Hot upgrades of a running system: state migrates under load, and a failed upgrade changes nothing."""

import importlib
import os
import threading

import pytest

from flurm.otp import Child, Downgrade, debug, upgrade
from flurm.otp.code import CodeError
from flurm.otp.release import Instruction, Relup, build_release, diff_modules, format_relup, read_release
from flurm.otp.upgrade import UpgradeError
from tests.support.otp.upgradable_app import COUNTER, UpgradableApp

COUNTER_2 = '''
"""Counts, and knows by how much."""
import msgspec
from flurm.otp import GenServer, NoReply, Ok, Reply
from flurm.otp.upgrade import Down

class State(msgspec.Struct):
    total: int = 0
    step: int = 10

class Counter(GenServer):
    vsn = 2

    def init(self, args):
        return Ok(State())

    def handle_call(self, request, sender, state):
        if request == "count":
            return Reply(("count", state.total, state.step), state)
        if callable(request):
            request()
        state.total += state.step
        return Reply(state.total, state)

    def code_change(self, old_vsn, state, extra):
        if isinstance(old_vsn, Down):
            return State(state.total)
        return State(state.count, int(extra or 10))
'''
DOOR = '''
"""Opens and shuts."""
from flurm.otp import GenStatem
from flurm.otp.gen_statem import Begin, Call, NextState, ReplyTo

class Door(GenStatem):
    vsn = 1

    def init(self, args):
        return Begin("shut", 0)

    def handle_event(self, event, state, data):
        state = "open" if state == "shut" else "shut"
        return NextState(state, data + 1, ReplyTo(event.sender, (state, data + 1)))
'''
DOOR_2 = (
    DOOR.replace("vsn = 1", "vsn = 2").replace("data + 1", "data + 10")
    + """
    def code_change(self, old_vsn, state, data, extra):
        return state, data // 100 if not isinstance(old_vsn, int) else data * 100
"""
)
KITCHEN = """
from flurm.otp import Environment, GenServer, Ok, Reply

class Kitchen(Environment):
    dish: str

class Cook(GenServer[Kitchen]):
    def init(self, args):
        return Ok(None)

    def handle_call(self, request, sender, state):
        return Reply(self.system.env.dish, state)
"""


@pytest.fixture
def app(tmp_path):
    app = UpgradableApp(tmp_path)
    yield app
    app.close()


def test_state_migrates_on_upgrade_and_rollback(app):
    app.call("a"), app.call("a"), app.call("b")
    app.upgrader.upgrade(app.release("2", counter=COUNTER_2))
    assert app.call("a", "count") == ("count", 2, 10)
    assert (app.call("a"), app.call("b")) == (12, 11)
    assert [generation.version for generation in app.upgrader.generations] == ["2", "1"]
    app.upgrader.rollback()
    assert app.call("a", "count") == 12
    assert (app.call("a"), app.call("b")) == (13, 12)
    assert app.upgrader.current.version == "1"


def test_plan_reads_only_the_changed_modules(app):
    release = read_release(app.release("2", counter=COUNTER_2))
    unchanged = release.modules.keys() - {f"{app.name}.counter"}
    for module in unchanged:
        release.path(module).unlink()
    assert unchanged and app.upgrader.plan(release) == (Instruction("update", f"{app.name}.counter"),)


def test_module_that_is_not_a_regular_file_is_refused_without_reading_it(app):
    release = read_release(app.release("2", counter=COUNTER_2))
    (path := release.path(f"{app.name}.counter")).unlink()
    os.mkfifo(path)
    with pytest.raises(CodeError, match=r"counter\.py does not exist"):
        read_release(release.directory)


def test_gen_statem_migrates_like_gen_server(app):
    app.write(app.installed, door=DOOR)
    app.system.start_child("sup", Child("door", f"{app.name}.door:Door"))
    assert app.call("door") == ("open", 1)
    app.upgrader.upgrade(app.release("2", door=DOOR_2))
    assert app.call("door") == ("shut", 110)
    assert debug.get_status(app.system, "door").module == f"{app.name}.door:Door"
    app.upgrader.rollback()
    assert app.call("door") == ("open", 2)


def test_new_environment_field_requires_default(app):
    app.write(app.installed, kitchen=KITCHEN)
    kitchen = importlib.import_module(f"{app.name}.kitchen")
    app.system.env = kitchen.Kitchen(dish="soup")
    app.system.start_child("sup", Child("cook", f"{app.name}.kitchen:Cook"))
    reads_price = KITCHEN.replace("self.system.env.dish", "(self.system.env.dish, self.system.env.price)")
    without_default = reads_price.replace("dish: str", "dish: str\n    price: int")
    with pytest.raises(UpgradeError, match=r"Kitchen lacks price.*rolling upgrade"):
        app.upgrader.upgrade(app.release("2", kitchen=without_default))
    assert app.call("cook") == "soup"
    app.upgrader.upgrade(app.release("3", kitchen=reads_price.replace("dish: str", "dish: str\n    price: int = 7")))
    assert app.call("cook") == ("soup", 7)
    app.upgrader.rollback()
    assert app.call("cook") == "soup"


def test_upgrade_preserves_pids_and_message_order(app):
    pid = app.system.whereis("a")
    entered, gate = threading.Event(), threading.Event()
    replies: list[object] = []

    def block() -> None:
        entered.set()
        gate.wait(10)

    threads = [threading.Thread(target=lambda: replies.append(app.call("a", block)))]
    threads[0].start()
    assert entered.wait(10)
    upgrade = threading.Thread(target=app.upgrader.upgrade, args=(app.release("2", counter=COUNTER_2),))
    upgrade.start()
    threads.append(threading.Thread(target=lambda: replies.append(app.call("a"))))
    threads[1].start()
    gate.set()
    for thread in (*threads, upgrade):
        thread.join(10)
    assert sorted(replies) == [1, 11] or sorted(replies) == [1, 2]
    assert app.system.whereis("a") == pid
    assert app.upgrader.current.version == "2"


def test_a_restart_after_an_upgrade_runs_the_new_code(app):
    app.upgrader.upgrade(app.release("2", counter=COUNTER_2))
    old = app.system.whereis("a")
    app.system.kill("a")
    while app.system.whereis("a") in (None, old):
        threading.Event().wait(0.005)
    assert app.call("a", "count") == ("count", 0, 10)


def test_functions_are_replaced_without_suspending_processes(app):
    function_ref = app.helper.greet
    app.upgrader.upgrade(app.release("2", helper="def greet(): return 'goodbye'\n"))
    assert function_ref() == "goodbye"
    app.upgrader.rollback()
    assert function_ref() == "hello"


def test_code_change_failure_in_second_process_reverts_upgrade(app):
    app.call("a"), app.call("b"), app.call("b")
    bad = COUNTER_2.replace(
        "return State(state.count,", "assert state.count < 2, 'too many'\n        return State(state.count,"
    )
    release = app.release("2", counter=bad, helper="def greet(): return 'goodbye'\n")
    with pytest.raises(UpgradeError, match=r"code_change of b failed.*too many"):
        app.upgrader.upgrade(release)
    assert (app.call("a"), app.call("b")) == (2, 3)
    assert (app.counter.Counter.vsn, app.helper.greet()) == (1, "hello")
    assert [generation.version for generation in app.upgrader.generations] == ["1"]
    app.upgrader.upgrade(app.release("3", counter=COUNTER_2))
    assert app.call("b", "count") == ("count", 3, 10)


def test_rejection_by_accept_callback_reverts_upgrade(app):
    def refuse():
        raise ValueError(f"not with {app.helper.greet()}")

    app.accept = refuse
    app.call("a")
    with pytest.raises(UpgradeError, match="not with goodbye"):
        app.upgrader.upgrade(app.release("2", counter=COUNTER_2, helper="def greet(): return 'goodbye'\n"))
    assert (app.call("a"), app.helper.greet(), app.upgrader.current.version) == (2, "hello", "1")


def test_unloadable_code_changes_nothing(app):
    with pytest.raises(UpgradeError, match="NameError"):
        app.upgrader.upgrade(app.release("2", counter=COUNTER_2 + "\nX = nothing\n"))
    assert app.call("a") == 1


def test_suspend_timeout_aborts_upgrade(app):
    entered, gate = threading.Event(), threading.Event()

    def block() -> None:
        entered.set()
        gate.wait(30)

    thread = threading.Thread(target=app.call, args=("a", block))
    thread.start()
    assert entered.wait(10)
    release_dir = app.release("2", counter=COUNTER_2)
    step = Instruction("update", f"{app.name}.counter", timeout_s=0.2)
    (release_dir / "relup.toml").write_text(format_relup(Relup("1", "2", (step,))))
    with pytest.raises(UpgradeError, match=r"a could not be suspended for the upgrade within 0.2 s"):
        app.upgrader.upgrade(release_dir)
    assert app.call("b") == 1
    gate.set()
    thread.join(10)
    assert app.call("a") == 2


def test_concurrent_upgrade_is_rejected(app):
    entered, gate = threading.Event(), threading.Event()

    def block() -> None:
        entered.set()
        gate.wait(10)

    thread = threading.Thread(target=app.call, args=("a", block))
    thread.start()
    assert entered.wait(10)
    first = threading.Thread(target=app.upgrader.upgrade, args=(app.release("2", counter=COUNTER_2),))
    first.start()
    while not app.upgrader._busy.locked():
        threading.Event().wait(0.001)
    with pytest.raises(UpgradeError, match="another upgrade is in progress"):
        app.upgrader.upgrade(app.release("3", counter=COUNTER_2))
    gate.set()
    first.join(10)
    thread.join(10)
    assert app.upgrader.current.version == "2"


def test_instructions_edited_by_hand_are_followed(app):
    release_dir = app.release("2", counter=COUNTER_2)
    steps = app.upgrader.plan(read_release(release_dir))
    assert steps == (Instruction("update", f"{app.name}.counter"),)
    edited = Instruction("update", f"{app.name}.counter", extra="100")
    (release_dir / "relup.toml").write_text(format_relup(Relup("1", "2", (edited,))))
    app.upgrader.upgrade(release_dir)
    assert app.call("a") == 100


def test_a_module_added_by_a_release_is_imported_from_it(app):
    source = "def greet():\n    from . import fresh\n    return fresh.word\n"
    app.upgrader.upgrade(app.release("2", helper=source, fresh="word = 'new'\n"))
    assert app.helper.greet() == "new"


def test_new_code_may_import_a_module_that_its_release_adds(app):
    source = f"from {app.name} import fresh\ndef greet(): return fresh.word\n"
    bad = COUNTER_2.replace("return State(state.count,", "raise ValueError\n        return State(state.count,")
    with pytest.raises(UpgradeError, match="code_change of a failed"):
        app.upgrader.upgrade(app.release("2", helper=source, counter=bad, other="word = 'new'\n", fresh="word = 1\n"))
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module(f"{app.name}.other")
    app.upgrader.upgrade(app.release("3", helper=source, fresh="word = 'new'\n"))
    assert app.helper.greet() == "new"


def test_modules_that_are_not_loaded_do_not_prolong_an_upgrade(app, monkeypatch):
    """A daemon loads only half of a release, and its actors are suspended during one of these scans."""
    scans, list_modules = [], app.upgrader.loader.modules
    monkeypatch.setattr(app.upgrader.loader, "modules", lambda: scans.append(1) or list_modules())
    app.upgrader.upgrade(app.release("2", counter=COUNTER_2, **{f"unused{number}": "" for number in range(100)}))
    assert len(scans) < 20


def test_single_module_is_reloaded_from_file(app):
    app.call("a")
    assert "has not changed" in app.upgrader.reload(f"{app.name}.counter")
    (app.installed / app.name / "counter.py").write_text(COUNTER_2)
    app.upgrader.reload(f"{app.name}.counter")
    assert app.call("a", "count") == ("count", 1, 10)
    with pytest.raises(UpgradeError, match="not a loaded module"):
        app.upgrader.reload(f"{app.name}.nothing")


def test_rollback_without_upgrade_and_repeated_upgrade_are_rejected(app):
    with pytest.raises(UpgradeError, match="no release before 1"):
        app.upgrader.rollback()
    release_dir = app.release("2", counter=COUNTER_2)
    app.upgrader.upgrade(release_dir)
    with pytest.raises(UpgradeError, match="is already running"):
        app.upgrader.upgrade(release_dir)


def test_damaged_release_is_rejected_with_specific_error(app, tmp_path):
    release_dir = app.release("2", counter=COUNTER_2)
    counter = release_dir / app.name / "counter.py"
    counter.write_text(COUNTER_2 + "# changed\n")
    with pytest.raises(UpgradeError, match=r"has changed since release\.toml was created"):
        app.upgrader.upgrade(release_dir)
    counter.unlink()
    with pytest.raises(UpgradeError, match="does not exist"):
        app.upgrader.upgrade(release_dir)
    (release_dir / "release.toml").write_text("version = 3\n")
    with pytest.raises(UpgradeError, match=r"release\.toml"):
        app.upgrader.upgrade(release_dir)
    with pytest.raises(UpgradeError, match="flurm release make"):
        app.upgrader.upgrade(tmp_path / "nowhere")
    with pytest.raises(CodeError, match="no package nothing"):
        build_release(release_dir, "test", "4", ("nothing",))


SPEC = """
from flurm.otp import Child, Supervisor
SPEC = Supervisor(intensity=%d, children=(Child("under", "%s.counter:Counter"),))
"""


def test_supervisor_spec_changes_without_restarting_children(app):
    app.write(app.installed, tree=SPEC % (3, app.name))
    app.system.start(f"{app.name}.tree:SPEC", name="tree")
    pid = app.system.whereis("under")
    bad = COUNTER_2.replace("return State(state.count,", "raise ValueError\n        return State(state.count,")
    with pytest.raises(UpgradeError):
        app.upgrader.upgrade(app.release("2", counter=bad, tree=SPEC % (7, app.name)))
    assert debug.get_state(app.system, "tree").flags.intensity == 3
    app.upgrader.upgrade(app.release("3", tree=SPEC % (7, app.name)))
    assert debug.get_state(app.system, "tree").flags.intensity == 7
    assert app.system.whereis("under") == pid
    app.upgrader.rollback()
    assert debug.get_state(app.system, "tree").flags.intensity == 3


def test_failed_upgrade_removes_added_child_spec(app):
    source = SPEC % (3, app.name)
    app.write(app.installed, tree=source)
    app.system.start(f"{app.name}.tree:SPEC", name="tree")
    with_extra_child = source.replace("),))", f'), Child("more", "{app.name}.counter:Counter")))')
    bad = COUNTER_2.replace("return State(state.count,", "raise ValueError\n        return State(state.count,")
    with pytest.raises(UpgradeError):
        app.upgrader.upgrade(app.release("2", counter=bad, tree=with_extra_child))
    assert [id for id, _, _ in app.system.which_children("tree")] == ["under"]


def test_process_killed_in_code_change_restarts_with_new_code(app):
    dying = COUNTER_2.replace(
        "return State(state.count,",
        "self.name == 'a' and self.system.kill('a')\n        return State(state.count,",
    )
    old = app.system.whereis("a")
    app.upgrader.upgrade(app.release("2", counter=dying))
    while app.system.whereis("a") in (None, old):
        threading.Event().wait(0.005)
    assert app.call("a", "count") == ("count", 0, 10)
    assert app.call("b", "count") == ("count", 0, 10)


def test_code_change_times_out_during_rollback(app):
    gate = threading.Event()
    app.system.env["gate"] = gate
    slow = COUNTER_2.replace("return State(state.total)", "self.system.env['gate'].wait(30); return State(state.total)")
    app.upgrader.upgrade(app.release("2", counter=slow))
    original = app.upgrader._migrate_process

    def migrate_with_short_timeout(suspended, load, *args):
        suspended.step = Instruction("update", suspended.step.module, timeout_s=0.1)
        original(suspended, load, *args)

    app.upgrader._migrate_process = migrate_with_short_timeout
    with pytest.raises(UpgradeError, match="timed out"):
        app.upgrader.rollback()
    gate.set()
    assert app.upgrader.current.version == "2"


def test_rollback_reverts_module_first_imported_after_upgrade(app):
    importer = "def word():\n    from . import late\n    return late.WORD\n"
    app.write(app.installed, late="WORD = 'old'\n")
    app.upgrader.upgrade(app.release("2", helper=importer, late="WORD = 'new'\n"))
    assert app.helper.word() == "new"
    app.upgrader.rollback()
    assert importlib.import_module(f"{app.name}.late").WORD == "old"


def test_rollback_reverts_package_first_imported_after_upgrade(app):
    for release_dir, word in ((app.installed, "old"), (app.directory / "2", "new")):
        (release_dir / app.name / "outer/inner").mkdir(parents=True)
        for file in ("__init__", "inner/__init__", "inner/early", "inner/late"):
            (release_dir / app.name / "outer" / f"{file}.py").write_text(f"WORD = {word!r}\n")
    app.upgrader.upgrade(app.release("2"))
    assert importlib.import_module(f"{app.name}.outer.inner.early").WORD == "new"
    app.upgrader.rollback()
    for name in ("outer.inner.late", "outer.inner.early", "outer.inner", "outer"):
        assert importlib.import_module(f"{app.name}.{name}").WORD == "old"


def test_package_first_imported_during_a_rollback_still_finds_its_modules(app, monkeypatch):
    for release_dir, word in ((app.installed, "old"), (app.directory / "2", "new")):
        (release_dir / app.name / "outer/inner").mkdir(parents=True)
        for file in ("__init__", "inner/__init__", "inner/late"):
            (release_dir / app.name / "outer" / f"{file}.py").write_text(f"WORD = {word!r}\n")
    app.upgrader.upgrade(app.release("2"))
    prepare = app.upgrader.loader.prepare

    def import_and_prepare(*args, **options):
        importlib.import_module(f"{app.name}.outer.inner")
        return prepare(*args, **options)

    monkeypatch.setattr(app.upgrader.loader, "prepare", import_and_prepare)
    app.upgrader.rollback()
    assert importlib.import_module(f"{app.name}.outer.inner.late").WORD == "old"


def test_upgrade_does_not_query_state_of_initializing_process(app):
    source = COUNTER + "\n    def runs_code_of(self, state):\n        return (type(state.count).__module__,)\n"
    app.write(app.installed, asking=source.replace("return Ok(State())", "args['busy']()\n        return Ok(State())"))
    entered, gate = threading.Event(), threading.Event()
    busy = lambda: (entered.set(), gate.wait(10))  # noqa: E731
    thread = threading.Thread(target=app.system.spawn, args=(f"{app.name}.asking:Counter", {"busy": busy}))
    thread.start()
    assert entered.wait(10)
    unchanged = (app.installed / app.name / "asking.py").read_text()
    app.upgrader.upgrade(app.release("2", counter=COUNTER_2, asking=unchanged))
    gate.set()
    thread.join(10)


def test_bad_instructions_are_refused(app):
    release_dir = app.release("2", counter=COUNTER_2)
    for text, message in (
        ('from = "9"\nto = "2"\n', "not from 1 to 2"),
        ('from = "1"\nto = "2"\n[[instruction]]\ndo = "jump"\nmodule = "x"\n', "expected one of"),
        ('from = "1"\nto = "2"\n[[instruction]]\ndo = "load"\nmodule = "x"\n', "is not in release 2"),
        ('from = "1"\nto = "2"\nform = 1\n', "unknown keys: form"),
        ("from = ", "relup.toml"),
    ):
        (release_dir / "relup.toml").write_text(text)
        with pytest.raises(UpgradeError, match=message):
            app.upgrader.upgrade(release_dir)
    assert app.call("a") == 1


def test_release_diff_yields_instructions():
    steps = diff_modules({"a": "1", "b": "1", "gone": "1"}, {"a": "2", "b": "2", "c": "1"}, {"b"})
    assert [(step.do, step.module) for step in steps] == [
        ("add", "c"), ("load", "a"), ("update", "b"), ("remove", "gone")
    ]  # fmt: skip


def test_process_spawned_after_planning_is_migrated(app):
    for child_id in ("a", "b"):
        app.system.terminate_child("sup", child_id)
    plan = app.upgrader.plan

    def plan_then_spawn(release):
        steps = plan(release)
        app.system.restart_child("sup", "a")
        return steps

    app.upgrader.plan = plan_then_spawn
    app.upgrader.upgrade(app.release("2", counter=COUNTER_2))
    assert app.call("a", "count") == ("count", 0, 10)


SLOTTED_CLASS = "class Plate:\n    __slots__ = ('a',)\n"
REJECTED_RELEASES = {
    "code that is no Python": {"helper": "def greet(:"},
    "other slots": {"helper": "class Plate:\n    __slots__ = ('a', 'b')\n"},
    "other bases": {"helper": "class Plate(dict): pass\n"},
    "code that fails when it is loaded": {"helper": SLOTTED_CLASS + "import nowhere_to_be_found\n"},
    "a code_change that fails": {"counter": COUNTER_2.replace("return State(state.count,", "1 / 0, (")},
    "a release that runs already": {},
}


@pytest.mark.parametrize("case", REJECTED_RELEASES)
def test_dry_run_fails_with_same_error_as_upgrade(app, case):
    app.upgrader.upgrade(app.release("2", helper=SLOTTED_CLASS))
    release_dir = app.release("2" if "already" in case else "3", **{"helper": SLOTTED_CLASS, **REJECTED_RELEASES[case]})
    with pytest.raises(UpgradeError) as dry_run_error:
        app.upgrader.dry_run(release_dir)
    with pytest.raises(UpgradeError) as upgrade_error:
        app.upgrader.upgrade(release_dir)
    assert str(dry_run_error.value) == str(upgrade_error.value)


def test_dry_run_calls_accept_callback(app):
    def refuse():
        raise ValueError("the state machine is newer")

    app.accept = refuse
    with pytest.raises(UpgradeError, match="the state machine is newer"):
        app.upgrader.dry_run(app.release("2", counter=COUNTER_2))


def test_dry_run_changes_nothing_and_does_not_wait_for_busy_process(app):
    entered, gate = threading.Event(), threading.Event()
    busy = threading.Thread(target=app.call, args=("a", lambda: (entered.set(), gate.wait(20))))
    busy.start()
    assert entered.wait(10)
    release_dir = app.release("2", counter=COUNTER_2, helper="def greet(): return 'good day'\n")
    steps = app.upgrader.dry_run(release_dir)
    assert [(step.do, step.module.rpartition(".")[2]) for step in steps] == [("update", "counter"), ("load", "helper")]
    assert app.call("b") == 1 and app.helper.greet() == "hello"
    gate.set()
    busy.join(10)
    assert app.upgrader.upgrade(release_dir).version == "2"
    assert app.call("a", "count") == ("count", 1, 10)


def test_down_is_alias_of_downgrade():
    assert upgrade.Down is debug.Down is Downgrade


ENUM = "import enum\nclass Kind(enum.Enum):\n    LAUNCH = 1\n"


@pytest.mark.parametrize("new_path", ["renamed.py", "helper/__init__.py"])
@pytest.mark.parametrize("with_relup", [False, True])
def test_release_that_moves_a_loaded_module_is_refused(app, new_path, with_relup):
    release_dir = app.release("2")
    target = release_dir / app.name / new_path
    target.parent.mkdir(exist_ok=True)
    (release_dir / app.name / "helper.py").rename(target)
    build_release(release_dir, "test", "2", (app.name,))
    if with_relup:
        (release_dir / "relup.toml").write_text(
            format_relup(Relup("1", "2", (Instruction("remove", f"{app.name}.helper"),)))
        )
    for attempt in (app.upgrader.dry_run, app.upgrader.upgrade):
        with pytest.raises(UpgradeError, match=rf"{app.name}\.helper.*rolling upgrade"):
            attempt(release_dir)


@pytest.mark.parametrize("remainder", ["", "from .moved import Kind\n", "from . import moved\nKind = moved.Kind\n"])
def test_release_that_moves_a_class_to_another_module_is_refused(app, remainder):
    app.upgrader.upgrade(app.release("2", helper=ENUM))
    with pytest.raises(UpgradeError, match=r"helper\.Kind.*rolling upgrade"):
        app.upgrader.upgrade(app.release("3", helper=remainder, moved=ENUM))


def test_release_may_remove_a_module_that_is_not_loaded(app):
    app.write(app.installed, unused=ENUM)
    assert app.upgrader.upgrade(app.release("2")).version == "2"


def test_rollback_removes_a_class_that_the_upgrade_added(app):
    app.upgrader.upgrade(app.release("2", helper=ENUM))
    app.upgrader.rollback()
    assert not hasattr(app.helper, "Kind")

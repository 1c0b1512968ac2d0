"""OTP's supervisor_SUITE: starts, stops and administrative calls. See README.md."""

import pytest

from flurm.otp import (
    BRUTAL,
    INFINITY,
    ONE_FOR_ALL,
    SIMPLE_ONE_FOR_ONE,
    SUPERVISOR,
    TEMPORARY,
    TRANSIENT,
    Child,
    Crash,
    Ignore,
    Refused,
    SpecError,
    StartError,
    Supervisor,
)
from tests.support.otp.conformance.harness import WORKER, NeverReplies, worker


def start_pool(harness, **options):
    """Start a simple_one_for_one supervisor whose child template has `options`."""
    return harness.start_supervisor(worker("member", **options), strategy=SIMPLE_ONE_FOR_ONE)


def refusal_reason(function, *args):
    """Make a supervisor request that must be refused, and return the reason."""
    with pytest.raises(Refused) as error:
        function(*args)
    return error.value.reason


def test_sup_start_normal(harness):
    pid = harness.start_supervisor()
    harness.system.stop_process(pid, "shutdown")
    assert harness.exit_reason(pid) == "shutdown"


def test_sup_start_ignore_init(harness):
    assert harness.system.spawn(Ignore, name="sup_test") is None
    assert harness.system.whereis("sup_test") is None


def test_sup_start_ignore_child(harness):
    harness.start_supervisor()
    assert harness.system.start_child("sup_test", worker("child1", args={"init": "ignore"})) is None
    pid = harness.system.start_child("sup_test", worker("child2"))
    assert harness.children() == {"child1": None, "child2": pid}
    assert harness.system.count_children("sup_test") == {"specs": 2, "active": 1, "supervisors": 0, "workers": 2}


def test_sup_start_ignore_temporary_child(harness):
    harness.start_supervisor(worker("child1", TEMPORARY, args={"init": "ignore"}), worker("child2", TEMPORARY))
    assert list(harness.children()) == ["child2"]
    assert harness.system.count_children("sup_test") == {"specs": 1, "active": 1, "supervisors": 0, "workers": 1}


def test_sup_start_ignore_temporary_child_start_child(harness):
    harness.start_supervisor()
    assert harness.system.start_child("sup_test", worker("child1", TEMPORARY, args={"init": "ignore"})) is None
    pid = harness.system.start_child("sup_test", worker("child2", TEMPORARY))
    assert harness.children() == {"child2": pid}


def assert_ignored_dynamic_child_is_removed(harness, restart):
    start_pool(harness, restart=restart)
    assert harness.system.start_child("sup_test", {"init": "ignore"}) is None
    pid = harness.system.start_child("sup_test", {})
    assert harness.children() == {"member": pid}
    assert harness.system.count_children("sup_test") == {"specs": 1, "active": 1, "supervisors": 0, "workers": 1}
    harness.system.stop_process("sup_test", "shutdown")


def test_sup_start_ignore_temporary_child_start_child_simple(harness):
    assert_ignored_dynamic_child_is_removed(harness, TEMPORARY)


def test_sup_start_ignore_permanent_child_start_child_simple(harness):
    assert_ignored_dynamic_child_is_removed(harness, "permanent")


def test_sup_start_error_return(harness):
    def invalid():
        return "invalid"

    with pytest.raises(StartError) as error:
        harness.start(invalid)
    assert error.value.reason == ("bad_return", (invalid, "init", "invalid"))


def test_sup_start_fail(harness):
    def fail():
        raise ValueError("fail")

    with pytest.raises(StartError) as error:
        harness.start(fail)
    assert isinstance(error.value.reason, Crash) and error.value.reason.message == "fail"
    assert harness.system.processes() == []


def test_sup_start_child_returns_error(harness):
    harness.start_supervisor()
    start_child = harness.system.start_child
    assert refusal_reason(start_child, "sup_test", worker("child1", args={"init": "error"})) == "reason"
    crash = refusal_reason(start_child, "sup_test", worker("child2", args={"init": "nonsense"}))
    assert "error_reason" in crash.message
    assert harness.children() == {}


def test_sup_start_restart_child_returns_error(harness):
    harness.start_supervisor(worker("child1"))
    harness.system.terminate_child("sup_test", "child1")
    harness.system.env["init"] = {"child1": "raise"}
    assert refusal_reason(harness.system.restart_child, "sup_test", "child1").message == "init failed"
    assert harness.children() == {"child1": None}


def test_sup_start_child_returns_error_simple(harness):
    start_pool(harness)
    assert refusal_reason(harness.system.start_child, "sup_test", {"init": "error"}) == "reason"
    assert harness.children() == {}


def test_sup_start_map(harness):
    harness.start_supervisor(
        Child("child1", WORKER), Child("child2", WORKER, shutdown_ms=BRUTAL), Child("child3", WORKER, type=SUPERVISOR)
    )
    specs = [harness.system.get_childspec("sup_test", f"child{number}") for number in (1, 2, 3)]
    assert [(spec.restart, spec.deadline_ms, spec.kind) for spec in specs] == [
        ("permanent", 5000, "worker"),
        ("permanent", BRUTAL, "worker"),
        ("permanent", INFINITY, "supervisor"),
    ]
    assert refusal_reason(harness.system.get_childspec, "sup_test", "child4") == "not_found"


def test_sup_start_map_simple(harness):
    start_pool(harness, shutdown_ms=BRUTAL)
    pid = harness.system.start_child("sup_test", {})
    assert harness.system.get_childspec("sup_test", pid).deadline_ms == BRUTAL


def test_sup_start_map_faulty_specs(harness):
    def faulty():
        return Supervisor(children=("child4",))

    with pytest.raises(StartError) as error:
        harness.start(faulty)
    assert error.value.reason == (
        "start_spec",
        "invalid child spec: 'child4'; each child of a supervisor must be a Child object",
    )
    with pytest.raises(TypeError, match="id"):
        Child(start=WORKER)
    with pytest.raises(TypeError, match="start"):
        Child("child2")


def test_sup_stop_infinity(harness):
    sup = harness.start_supervisor(
        Child("child1", WORKER, shutdown_ms=INFINITY, type=SUPERVISOR), worker("child2", shutdown_ms=INFINITY)
    )
    pids = harness.children().values()
    harness.system.stop_process(sup, "shutdown")
    assert [harness.exit_reason(pid) for pid in pids] == ["shutdown", "shutdown"]


def hanging_child(harness, **options):
    """Return the specification of a child whose `terminate` blocks until it is killed."""
    harness.system.spawn(NeverReplies, name="never_answers")
    return worker("child2", args={"slow": True}, **options)


def test_sup_stop_timeout(harness):
    sup = harness.start_supervisor(worker("child1", shutdown_ms=5000), hanging_child(harness, shutdown_ms=20))
    children = harness.children()
    harness.system.stop_process(sup, "shutdown")
    assert harness.exit_reason(children["child1"]) == "shutdown"
    assert harness.exit_reason(children["child2"]) == "killed"


def test_sup_stop_timeout_dynamic(harness):
    harness.system.spawn(NeverReplies, name="never_answers")
    start_pool(harness, shutdown_ms=20)
    quick, slow = [harness.system.start_child("sup_test", {"slow": slow}) for slow in (False, True)]
    harness.system.stop_process("sup_test", "shutdown")
    assert (harness.exit_reason(quick), harness.exit_reason(slow)) == ("shutdown", "killed")


def test_sup_stop_brutal_kill(harness):
    sup = harness.start_supervisor(worker("child1"), worker("child2", shutdown_ms=BRUTAL))
    children = harness.children()
    harness.system.stop_process(sup, "shutdown")
    assert harness.exit_reason(children["child1"]) == "shutdown"
    assert harness.exit_reason(children["child2"]) == "killed"
    assert harness.system.env["terminated"] == ["child1"]


def test_sup_stop_brutal_kill_dynamic(harness):
    start_pool(harness, shutdown_ms=BRUTAL)
    pids = [harness.system.start_child("sup_test", {}) for _ in range(3)]
    harness.system.stop_process("sup_test", "shutdown")
    assert [harness.exit_reason(pid) for pid in pids] == ["killed"] * 3


def test_sup_stop_race(harness):
    """Children exit for various reasons while their supervisor is stopping."""
    sup = harness.start_supervisor(*(worker(f"child{number}", TRANSIENT) for number in range(6)))
    children = list(harness.children().values())
    for pid, reason in zip(
        children, ["normal", "shutdown", ("shutdown", "why"), "abnormal", "normal", "bad"], strict=True
    ):
        harness.system.cast(pid, ("stop", reason))
    harness.system.stop_process(sup, "shutdown")
    assert all(harness.exit_reason(pid) for pid in children)
    assert harness.system.processes() == []


def test_sup_stop_non_shutdown_exit_dynamic(harness):
    start_pool(harness)
    pid = harness.system.start_child("sup_test", {"last_words": "disk gone"})
    harness.system.stop_process("sup_test", "shutdown")
    assert str(harness.exit_reason(pid)) == "OSError: disk gone"


def test_child_adm(harness):
    system = harness.system
    harness.start_supervisor(worker("child1"))
    pid = harness.children()["child1"]
    assert refusal_reason(system.start_child, "sup_test", worker("child1")) == ("already_started", pid)
    system.terminate_child("sup_test", "child1")
    assert harness.children() == {"child1": None}
    assert refusal_reason(system.start_child, "sup_test", worker("child1")) == "already_present"
    new_pid = system.restart_child("sup_test", "child1")
    assert new_pid not in (None, pid)
    assert refusal_reason(system.delete_child, "sup_test", "child1") == "running"
    assert refusal_reason(system.restart_child, "sup_test", "child1") == "running"
    system.terminate_child("sup_test", "child1")
    system.terminate_child("sup_test", "child1")  # Terminating twice is not an error.
    system.delete_child("sup_test", "child1")
    for request in (system.terminate_child, system.restart_child, system.delete_child, system.get_childspec):
        assert refusal_reason(request, "sup_test", "child1") == "not_found"
    assert refusal_reason(system.terminate_child, "sup_test", new_pid) == "not_found"


def test_child_adm_simple(harness):
    system = harness.system
    start_pool(harness, args={"x": 1})
    first, second = system.start_child("sup_test", {"y": 2}), system.start_child("sup_test", {})
    assert system.call(first, "args") == {"x": 1, "y": 2}
    assert refusal_reason(system.start_child, "sup_test", ["not a dict"]) == ("invalid_extra_args", ["not a dict"])
    for request in (system.terminate_child, system.restart_child, system.delete_child):
        assert refusal_reason(request, "sup_test", "member") == SIMPLE_ONE_FOR_ONE
    system.terminate_child("sup_test", first)
    assert not system.is_alive(first)
    assert refusal_reason(system.terminate_child, "sup_test", first) == "not_found"
    assert [pid for _id, pid, _kind in system.which_children("sup_test")] == [second]
    harness.exit_worker(second, "abnormal")
    [(_id, restarted, _kind)] = system.which_children("sup_test")
    assert restarted not in (None, second)


@pytest.mark.parametrize(
    "make",
    [
        lambda: Child("child", "not a module"),
        lambda: Child("child", WORKER, restart="prmanent"),
        lambda: Child("child", WORKER, shutdown_ms=-10),
        lambda: Child("child", WORKER, shutdown_ms="soon"),
        lambda: Child("child", WORKER, type="wrker"),
        lambda: Child("child", WORKER, restart="permanent", significant=True),
    ],
)
def test_child_specs(make):
    with pytest.raises(SpecError):
        make()


def test_child_specs_map(harness):
    """The supervisor rejects child specifications that only it can validate."""
    harness.start_supervisor()
    significant = worker("child", TRANSIENT, significant=True)
    assert refusal_reason(harness.system.start_child, "sup_test", significant)[0] == "bad_combination"
    assert refusal_reason(harness.system.start_child, "sup_test", "child") == ("invalid_child_spec", "child")


@pytest.mark.parametrize(
    "flags",
    [
        {"strategy": "one_for_won"},
        {"intensity": -1},
        {"period_s": 0},
        {"auto_shutdown": "sometimes"},
        {"children": (worker("a"), worker("a"))},
        {"strategy": SIMPLE_ONE_FOR_ONE},
        {"children": (worker("a", TRANSIENT, significant=True),)},
    ],
)
def test_sup_flags(flags):
    with pytest.raises(SpecError):
        Supervisor(**flags)


def test_child_unlink(harness):
    """A child that has unlinked itself is still stopped within its shutdown timeout."""
    harness.start_supervisor(worker("child", shutdown_ms=20, args={"trap": True}))
    pid = harness.children()["child"]
    harness.system.call(pid, ("run", lambda child: child.unlink("sup_test")))
    harness.system.terminate_child("sup_test", "child")
    assert not harness.system.is_alive(pid)


def test_tree(harness):
    """Restarts stay within a subtree, and escalate to the parent when the intensity is exceeded."""
    lower = Supervisor(ONE_FOR_ALL, intensity=1, period_s=3600, children=(worker("leaf1"), worker("leaf2")))
    harness.start_supervisor(worker("top"), Child("lower", lower))
    before = {name: harness.system.whereis(name) for name in ("top", "lower", "leaf1", "leaf2")}

    def pids_unchanged(*names):
        return [harness.system.whereis(name) is before[name] for name in names]

    harness.exit_worker(before["leaf1"], "abnormal")
    harness.until(lambda: harness.system.whereis("leaf2") not in (None, before["leaf2"]))
    assert pids_unchanged("top", "lower", "leaf1", "leaf2") == [True, True, False, False]
    harness.exit_worker(harness.children("lower")["leaf2"], "abnormal")
    harness.until(lambda: harness.system.whereis("lower") not in (None, before["lower"]))
    assert pids_unchanged("top", "lower") == [True, False]
    assert all(harness.children("lower").values())


def test_count_children(harness):
    start_pool(harness, restart=TEMPORARY)
    pids = [harness.system.start_child("sup_test", {}) for _ in range(100)]
    assert harness.system.count_children("sup_test") == {"specs": 1, "active": 100, "supervisors": 0, "workers": 100}
    for pid in pids[:50]:
        harness.exit_worker(pid, "kill")
    assert harness.system.count_children("sup_test") == {"specs": 1, "active": 50, "supervisors": 0, "workers": 50}


def test_count_children_supervisor(harness):
    harness.start_supervisor(worker("a"), Child("b", Supervisor()), Child("c", Supervisor()), worker("d", TRANSIENT))
    harness.exit_worker(harness.children()["d"], "normal")
    assert harness.system.count_children("sup_test") == {"specs": 4, "active": 3, "supervisors": 2, "workers": 2}


def test_get_callback_module(harness):
    harness.start("tests.unit.otp.conformance.test_supervisor_start_stop:SPEC")
    assert (
        harness.system.get_callback_module("sup_test") == "tests.unit.otp.conformance.test_supervisor_start_stop:SPEC"
    )


SPEC = Supervisor(children=(worker("a"),))


def test_do_not_save_start_parameters_for_temporary_children(harness):
    harness.start_supervisor()
    harness.system.start_child("sup_test", worker("child", TEMPORARY, args={"big": "x" * 1000}))
    machine = harness.system.find("sup_test").state
    assert machine.children["child"].args == {}
    harness.start(Supervisor(SIMPLE_ONE_FOR_ONE, children=(worker("member", TEMPORARY),)), "pool")
    harness.system.start_child("pool", {"big": "x" * 1000})
    assert [child.args for child in harness.system.find("pool").state.children.values()] == [{}]


def test_do_not_save_child_specs_for_temporary_children(harness):
    harness.start_supervisor()
    for reason in ("normal", "abnormal", "kill"):
        pid = harness.system.start_child("sup_test", worker("child", TEMPORARY))
        harness.exit_worker(pid, reason)
        assert harness.children() == {}
    pid = harness.system.start_child("sup_test", worker("child", TEMPORARY))
    harness.system.terminate_child("sup_test", "child")
    assert harness.children() == {}


def test_simple_one_for_one_scale_many_temporary_children(harness):
    """The supervisor's work is linear in the number of children, because it indexes them by pid."""
    start_pool(harness, restart=TEMPORARY)
    pids = [harness.system.start_child("sup_test", {}) for _ in range(200)]
    machine = harness.system.find("sup_test").state
    assert len(machine._key_by_pid) == 200
    for pid in pids:
        harness.system.terminate_child("sup_test", pid)
    assert harness.children() == {} and machine._key_by_pid == {}


def test_scale_start_stop_many_children(harness):
    harness.start_supervisor()
    for number in range(200):
        harness.system.start_child("sup_test", worker(f"child{number}"))
    for number in reversed(range(200)):
        harness.system.terminate_child("sup_test", f"child{number}")
        harness.system.delete_child("sup_test", f"child{number}")
    assert harness.children() == {}


def test_already_started_outside_supervisor(harness):
    pid = harness.system.spawn(WORKER, {}, "child")
    harness.start_supervisor()
    assert refusal_reason(harness.system.start_child, "sup_test", worker("child")) == ("already_started", pid)
    assert harness.children() == {} and harness.system.is_alive(pid)


def test_which_children(harness):
    harness.start_supervisor(worker("a"), Child("b", Supervisor()))
    pids = harness.children()
    assert harness.system.which_children("sup_test") == [("a", pids["a"], "worker"), ("b", pids["b"], "supervisor")]
    assert harness.system.which_child("sup_test", "b") == ("b", pids["b"], "supervisor")
    assert refusal_reason(harness.system.which_child, "sup_test", "c") == "not_found"


def test_which_children_simple_one_for_one(harness):
    start_pool(harness)
    pid = harness.system.start_child("sup_test", {})
    assert harness.system.which_children("sup_test") == [("member", pid, "worker")]
    assert harness.system.which_child("sup_test", pid) == ("member", pid, "worker")
    assert refusal_reason(harness.system.which_child, "sup_test", "member") == SIMPLE_ONE_FOR_ONE


def test_format_log_1(harness):
    """A supervisor's reports have OTP's fields: the supervisor, the context, the reason, the offender."""
    harness.start_supervisor(worker("child", shutdown_ms=7, args={"secret": 1}))
    pid = harness.children()["child"]
    harness.exit_worker(pid, "abnormal")
    harness.children()
    [report] = harness.reports("supervisor")
    assert (report["supervisor"], report["error_context"], report["reason"]) == (
        "sup_test",
        "child_terminated",
        "abnormal",
    )
    assert report["offender"] == {
        "pid": str(pid),
        "id": "child",
        "mfargs": (WORKER, ["secret"]),
        "restart_type": "permanent",
        "significant": False,
        "shutdown": 7,
        "child_type": "worker",
    }
    assert [progress["restarted"] for progress in harness.reports("progress")] == [False, False, True]

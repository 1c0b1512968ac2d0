"""OTP's supervisor_SUITE: restarts, significant children, live change. See README.md."""

from dataclasses import dataclass
from typing import Any

import pytest

from flurm.otp import (
    ALL_SIGNIFICANT,
    ANY_SIGNIFICANT,
    NEVER,
    ONE_FOR_ALL,
    ONE_FOR_ONE,
    REST_FOR_ONE,
    SIMPLE_ONE_FOR_ONE,
    TEMPORARY,
    TRANSIENT,
    Child,
    Exit,
    Ignore,
    OtpError,
    Pid,
    Refused,
    SpecError,
    Supervisor,
    debug,
)
from tests.support.otp.conformance.harness import WORKER, NeverReplies, worker


def start_pool(harness, **flags):
    """Start a simple_one_for_one supervisor as the supervisor under test."""
    return harness.start_supervisor(worker("member"), strategy=SIMPLE_ONE_FOR_ONE, **flags)


def refusal_reason(function, *args):
    """Make a supervisor request that must be refused, and return the reason."""
    with pytest.raises(Refused) as error:
        function(*args)
    return error.value.reason


def outcome_of_exit(harness, restart, reason):
    """Make a supervisor's only child exit, and return its fate.

    The result is "other" (restarted), "same" (pid unchanged), "no process" (only the specification remains) or "gone".
    """
    harness.start_supervisor(worker("child", restart))
    pid = harness.children()["child"]
    harness.exit_worker(pid, reason)
    after = harness.children()
    if "child" not in after:
        return "gone"
    return "no process" if after["child"] is None else "other" if after["child"] is not pid else "same"


def test_permanent_normal(harness):
    assert outcome_of_exit(harness, "permanent", "normal") == "other"


def test_transient_normal(harness):
    assert outcome_of_exit(harness, TRANSIENT, "normal") == "no process"


def test_temporary_normal(harness):
    assert outcome_of_exit(harness, TEMPORARY, "normal") == "gone"


def test_permanent_shutdown(harness):
    assert outcome_of_exit(harness, "permanent", "shutdown") == "other"


def test_transient_shutdown(harness):
    assert outcome_of_exit(harness, TRANSIENT, ("shutdown", "some_info")) == "no process"


def test_temporary_shutdown(harness):
    assert outcome_of_exit(harness, TEMPORARY, "shutdown") == "gone"


def test_permanent_abnormal(harness):
    assert outcome_of_exit(harness, "permanent", "abnormal") == "other"


def test_transient_abnormal(harness):
    assert outcome_of_exit(harness, TRANSIENT, "abnormal") == "other"


def test_temporary_abnormal(harness):
    assert outcome_of_exit(harness, TEMPORARY, "abnormal") == "gone"


def test_faulty_application_shutdown(harness):
    """A supervisor stops on request even while it keeps failing to restart a child."""
    harness.start_supervisor(
        worker("child"), Child("lower", Supervisor(intensity=1_000_000, children=(worker("broken"),)))
    )
    harness.system.env["init"] = {"broken": "error"}
    harness.system.kill("broken")
    harness.until(lambda: harness.system.which_child("lower", "broken")[1] == "restarting")
    harness.system.stop_process("sup_test", "shutdown")
    assert harness.system.processes() == []


@pytest.mark.parametrize("strategy", [ONE_FOR_ALL, REST_FOR_ONE])
def test_temporary_bystander(harness, strategy):
    """A temporary child that is stopped because of a sibling is removed instead of restarted."""
    harness.start_supervisor(worker("child1"), worker("child2", TEMPORARY), strategy=strategy)
    before = harness.children()
    harness.exit_worker(before["child1"], "kill")
    after = harness.children()
    assert list(after) == ["child1"] and after["child1"] is not before["child1"]
    assert harness.exit_reason(before["child2"]) == "shutdown"


def test_multiple_restarts(harness):
    """Children are restarted many times in a row, for different exit reasons."""
    harness.start_supervisor(worker("child1"), worker("child2"), worker("child3"))
    for _round in range(5):
        for id, reason in (("child1", "abnormal"), ("child2", "kill"), ("child3", "normal")):
            before = harness.children()
            harness.exit_worker(before[id], reason)
            after = harness.children()
            assert [other for other in after if after[other] is not before[other]] == [id]


def restarted_after_kill(harness, strategy, victim):
    """Kill `victim`, one of three children, and return the ids of the restarted children."""
    harness.start_supervisor(worker("a"), worker("b"), worker("c"), strategy=strategy)
    before = harness.children()
    harness.exit_worker(before[victim], "kill")
    after = harness.children()
    assert list(after) == ["a", "b", "c"] and all(harness.system.is_alive(pid) for pid in after.values())
    return [id for id in after if after[id] is not before[id]]


def exceed_intensity(harness, strategy, **flags):
    """Crash a child five times under a supervisor that allows four restarts.

    Return the supervisor's exit reason, the sibling's exit reason and the remaining processes.
    """
    harness.start_supervisor(worker("a"), worker("b"), strategy=strategy, intensity=4, **flags)
    sup = harness.system.whereis("sup_test")
    for _ in range(4):
        harness.exit_worker(harness.children()["a"], "abnormal")
    assert harness.children()["a"] is not None
    sibling = harness.children()["b"]
    harness.exit_worker(harness.children()["a"], "abnormal")
    return (harness.exit_reason(sup), harness.exit_reason(sibling), harness.system.processes())


def test_one_for_one(harness):
    assert restarted_after_kill(harness, ONE_FOR_ONE, "b") == ["b"]


def test_one_for_one_escalation(harness):
    assert exceed_intensity(harness, ONE_FOR_ONE) == ("shutdown", "shutdown", [])


def test_one_for_all(harness):
    assert restarted_after_kill(harness, ONE_FOR_ALL, "b") == ["a", "b", "c"]


def test_one_for_all_escalation(harness):
    assert exceed_intensity(harness, ONE_FOR_ALL) == ("shutdown", "shutdown", [])


def restart_with_broken_child(harness, strategy, children, victim, broken):
    """Kill `victim` while `broken` cannot start, then repair it. Return the start attempts in order."""
    harness.start_supervisor(*(worker(id) for id in children), strategy=strategy, intensity=1_000_000)
    attempts = harness.system.env["started"]
    attempts.clear()
    harness.system.env["init"] = {broken: "error"}
    harness.exit_worker(harness.children()[victim], "kill")
    harness.until(lambda: attempts.count(broken) >= 3)
    assert harness.system.which_child("sup_test", broken)[1] == "restarting"
    harness.system.env["init"] = {}
    harness.until(lambda: all(isinstance(pid, Pid) for pid in harness.children().values()))
    assert list(harness.children()) == list(children)
    return attempts


def test_one_for_all_other_child_fails_restart(harness):
    """Each attempt starts the children in order, up to the one that fails."""
    attempts = restart_with_broken_child(harness, ONE_FOR_ALL, "abc", "a", "b")
    assert attempts[:4] == ["a", "b", "a", "b"]
    assert attempts[-3:] == ["a", "b", "c"]


def test_rest_for_one(harness):
    assert restarted_after_kill(harness, REST_FOR_ONE, "b") == ["b", "c"]


def test_rest_for_one_escalation(harness):
    assert exceed_intensity(harness, REST_FOR_ONE) == ("shutdown", "shutdown", [])


def test_rest_for_one_other_child_fails_restart(harness):
    """Retries do not restart the children before the one that fails."""
    attempts = restart_with_broken_child(harness, REST_FOR_ONE, "abcd", "b", "c")
    assert attempts[:3] == ["b", "c", "c"]
    assert attempts[-2:] == ["c", "d"]
    assert attempts.count("b") == 1 and "a" not in attempts


def test_simple_one_for_one(harness):
    start_pool(harness)
    first, second = (
        harness.system.start_child("sup_test", {"tag": 1}),
        harness.system.start_child("sup_test", {"tag": 2}),
    )
    harness.exit_worker(first, "kill")
    pids = [pid for _id, pid, _kind in harness.system.which_children("sup_test")]
    assert second in pids and first not in pids and len(pids) == 2
    [new] = [pid for pid in pids if pid is not second]
    assert harness.system.call(new, "args") == {"tag": 1}


def test_simple_one_for_one_shutdown(harness):
    """Children stop concurrently: three slow ones take no longer than one."""
    harness.start_supervisor(worker("member", shutdown_ms=300), strategy=SIMPLE_ONE_FOR_ONE)
    harness.system.spawn(NeverReplies, name="never_answers")
    pids = [harness.system.start_child("sup_test", {"slow": True, "tag": tag}) for tag in range(3)]
    start_s = harness.system.monotonic_s()
    harness.system.stop_process("sup_test", "shutdown")
    assert 0.299 <= harness.system.monotonic_s() - start_s < 0.85
    assert [harness.exit_reason(pid) for pid in pids] == ["killed"] * 3
    assert sorted(harness.system.env["terminated"]) == [0, 1, 2]


def test_simple_one_for_one_extra(harness):
    """A child keeps its arguments and its name across restarts."""
    start_pool(harness)
    pid = harness.system.start_child("sup_test", {"x": 1}, "named")
    harness.exit_worker(pid, "abnormal")
    harness.children()
    assert harness.system.call("named", "args") == {"x": 1}


def test_simple_one_for_one_escalation(harness):
    sup = start_pool(harness, intensity=4)
    first, second = harness.system.start_child("sup_test", {}, "one"), harness.system.start_child("sup_test", {}, "two")
    for _ in range(5):
        pid = harness.system.whereis("one")
        harness.exit_worker(pid, "abnormal")
        harness.until(
            lambda pid=pid: harness.system.whereis("one") not in (None, pid) or not harness.system.is_alive(sup)
        )
    assert (harness.exit_reason(sup), harness.exit_reason(second)) == ("shutdown", "shutdown")
    assert first not in (None, second) and harness.system.processes() == []


def test_simple_one_for_one_corruption(harness):
    """A supervisor ignores messages that it does not understand."""
    start_pool(harness)
    pid = harness.system.start_child("sup_test", {})
    for message in (Exit(None, "abnormal"), Exit(harness.probe().pid, "abnormal"), "what?"):
        harness.system.info("sup_test", message)
    assert harness.children() == {"member": pid}


def test_simple_one_for_one_restart_ignore(harness):
    """A child whose `init` returns `Ignore` on a restart is removed."""
    start_pool(harness)
    pid = harness.system.start_child("sup_test", {"init": "ignore_again", "tag": "a"})
    harness.exit_worker(pid, "kill")
    assert harness.children() == {}
    assert harness.system.count_children("sup_test") == {"specs": 1, "active": 0, "supervisors": 0, "workers": 0}


def start_with_significance(harness, auto_shutdown, restart, *significant_flags):
    """Start a supervisor with one child per flag, and return its pid and the children's pids."""
    children = [worker(f"child{number}", restart, significant=flag) for number, flag in enumerate(significant_flags)]
    sup = harness.start_supervisor(*children, auto_shutdown=auto_shutdown)
    return sup, list(harness.children().values())


def assert_no_auto_shutdown(harness, restart):
    """Assert that exits of non-significant children stop no supervisor, whatever its `auto_shutdown`."""
    for auto_shutdown in (NEVER, ANY_SIGNIFICANT, ALL_SIGNIFICANT):
        sup, pids = start_with_significance(harness, auto_shutdown, restart, False, False)
        for pid in pids:
            harness.exit_worker(pid, "normal")
        assert all(pid is None for pid in harness.children().values())
        assert harness.system.is_alive(sup)
        harness.system.stop_process(sup, "shutdown")


def test_nonsignificant_temporary(harness):
    assert_no_auto_shutdown(harness, TEMPORARY)


def test_nonsignificant_transient(harness):
    assert_no_auto_shutdown(harness, TRANSIENT)


@pytest.mark.parametrize("reason", ["normal", "shutdown", "abnormal", "kill"])
def test_significant_temporary(harness, reason):
    sup, pids = start_with_significance(harness, ANY_SIGNIFICANT, TEMPORARY, True, True, False)
    harness.system.terminate_child("sup_test", "child0")  # A requested termination does not trigger auto-shutdown.
    assert harness.children()["child1"] is pids[1]
    harness.exit_worker(pids[1], reason)
    assert (harness.exit_reason(sup), harness.exit_reason(pids[2])) == ("shutdown", "shutdown")
    sup, pids = start_with_significance(harness, ALL_SIGNIFICANT, TEMPORARY, True, True, False)
    harness.exit_worker(pids[0], reason)
    assert harness.children() == {"child1": pids[1], "child2": pids[2]}
    harness.exit_worker(pids[1], reason)
    assert (harness.exit_reason(sup), harness.exit_reason(pids[2])) == ("shutdown", "shutdown")


def test_significant_transient(harness):
    sup, pids = start_with_significance(harness, ANY_SIGNIFICANT, TRANSIENT, True, True, False)
    harness.system.terminate_child("sup_test", "child0")
    harness.system.restart_child("sup_test", "child0")
    for reason in ("kill", "abnormal"):  # The child is restarted, so there is no auto-shutdown.
        harness.exit_worker(harness.children()["child0"], reason)
        assert harness.children()["child1"] is pids[1]
    harness.exit_worker(harness.children()["child0"], "normal")
    assert (harness.exit_reason(sup), harness.exit_reason(pids[1]), harness.exit_reason(pids[2])) == ("shutdown",) * 3
    sup, pids = start_with_significance(harness, ALL_SIGNIFICANT, TRANSIENT, True, True, False)
    harness.exit_worker(pids[0], "normal")
    assert list(harness.children().values()) == [None, *pids[1:]]
    harness.exit_worker(pids[1], "normal")
    assert (harness.exit_reason(sup), harness.exit_reason(pids[2])) == ("shutdown", "shutdown")


def test_significant_simple():
    for auto_shutdown in (ANY_SIGNIFICANT, ALL_SIGNIFICANT):
        with pytest.raises(SpecError, match="bad combination"):
            Supervisor(SIMPLE_ONE_FOR_ONE, auto_shutdown=auto_shutdown, children=(worker("child1"),))


@pytest.mark.parametrize("auto_shutdown", [ANY_SIGNIFICANT, ALL_SIGNIFICANT])
@pytest.mark.parametrize(
    ("strategy", "restarted_ids"),
    [(ONE_FOR_ONE, ["child1"]), (ONE_FOR_ALL, ["child0", "child1", "child2"]), (REST_FOR_ONE, ["child1", "child2"])],
)
def test_significant_bystander(harness, strategy, restarted_ids, auto_shutdown):
    """A significant child that is stopped because of a sibling does not trigger auto-shutdown."""
    children = [worker(f"child{number}", TRANSIENT, significant=number != 1) for number in range(3)]
    sup = harness.start_supervisor(*children, strategy=strategy, auto_shutdown=auto_shutdown)
    before = harness.children()
    harness.exit_worker(before["child1"], "kill")
    after = harness.children()
    assert [id for id in after if after[id] is not before[id]] == restarted_ids
    assert harness.system.is_alive(sup)


def test_significant_escalation(harness):
    lower = Supervisor(auto_shutdown=ANY_SIGNIFICANT, children=(worker("leaf", TRANSIENT, significant=True),))
    for is_significant in (True, False):
        child = Child("lower", lower, restart=TRANSIENT, significant=is_significant)
        sup = harness.start_supervisor(child, auto_shutdown=ANY_SIGNIFICANT)
        harness.exit_worker(harness.system.whereis("leaf"), "normal")
        if is_significant:
            assert harness.exit_reason(sup) == "shutdown"
        else:
            harness.until(lambda: harness.children() == {"lower": None})
            harness.system.stop_process(sup, "shutdown")


@dataclass
class ReplaceableSpec:
    """A supervisor callback that returns a specification which the test can replace."""

    spec: Any

    def __call__(self):
        return self.spec

    def upgrade(self, harness, spec):
        """Apply `spec` to the running supervisor through a code change."""
        self.spec = spec
        debug.suspend(harness.system, "sup_test")
        try:
            debug.change_code(harness.system, "sup_test")
        finally:
            debug.resume(harness.system, "sup_test")


def upgrade_auto_shutdown(harness, before, after):
    """Start a supervisor, change its `auto_shutdown`, and add two significant children where allowed."""
    version = ReplaceableSpec(Supervisor(auto_shutdown=before))
    harness.start(version)
    children = [worker(f"child{number}", TRANSIENT, significant=True) for number in (1, 2)]
    if before == NEVER:
        assert refusal_reason(harness.system.start_child, "sup_test", children[0])[0] == "bad_combination"
    else:
        harness.system.start_child("sup_test", children[0])
    version.upgrade(harness, Supervisor(auto_shutdown=after))
    if after == NEVER:
        assert refusal_reason(harness.system.start_child, "sup_test", children[1])[0] == "bad_combination"
        return
    for child in children[0 if before == NEVER else 1 :]:
        harness.system.start_child("sup_test", child)


def shuts_down_on_exit(harness, id):
    """Make a child exit normally, and return whether its supervisor shuts down."""
    sup = harness.system.whereis("sup_test")
    harness.exit_worker(harness.system.whereis(id), "normal")
    return harness.exit_reason(sup) == "shutdown"


def survives_exit(harness, id):
    """Make a child exit normally, and return whether its supervisor runs on without restarting it."""
    harness.exit_worker(harness.system.whereis(id), "normal")
    return harness.children()[id] is None


def test_significant_upgrade_never_any(harness):
    upgrade_auto_shutdown(harness, NEVER, ANY_SIGNIFICANT)
    assert shuts_down_on_exit(harness, "child1")


def test_significant_upgrade_any_never(harness):
    upgrade_auto_shutdown(harness, ANY_SIGNIFICANT, NEVER)
    assert survives_exit(harness, "child1")
    assert harness.system.restart_child("sup_test", "child1") is not None


def test_significant_upgrade_never_all(harness):
    upgrade_auto_shutdown(harness, NEVER, ALL_SIGNIFICANT)
    assert survives_exit(harness, "child1")
    assert shuts_down_on_exit(harness, "child2")


def test_significant_upgrade_all_never(harness):
    upgrade_auto_shutdown(harness, ALL_SIGNIFICANT, NEVER)
    assert survives_exit(harness, "child1")
    assert harness.system.restart_child("sup_test", "child1") is not None


def test_significant_upgrade_any_all(harness):
    upgrade_auto_shutdown(harness, ANY_SIGNIFICANT, ALL_SIGNIFICANT)
    assert survives_exit(harness, "child1")
    assert shuts_down_on_exit(harness, "child2")


def test_significant_upgrade_all_any(harness):
    upgrade_auto_shutdown(harness, ALL_SIGNIFICANT, ANY_SIGNIFICANT)
    assert shuts_down_on_exit(harness, "child1")


def test_significant_upgrade_child(harness):
    def make_spec(is_significant):
        return Supervisor(
            auto_shutdown=ANY_SIGNIFICANT, children=(worker("child", TRANSIENT, significant=is_significant),)
        )

    version = ReplaceableSpec(make_spec(True))
    harness.start(version)
    pid = harness.children()["child"]
    version.upgrade(harness, make_spec(False))
    assert harness.children() == {"child": pid}
    assert survives_exit(harness, "child")
    harness.system.restart_child("sup_test", "child")
    version.upgrade(harness, make_spec(True))
    assert shuts_down_on_exit(harness, "child")


def test_count_restarting_children(harness):
    harness.start_supervisor(worker("a"), worker("b"), intensity=1_000_000)
    harness.system.env["init"] = {"a": "error"}
    harness.exit_worker(harness.children()["a"], "kill")
    harness.until(lambda: harness.children()["a"] == "restarting")
    assert harness.system.count_children("sup_test") == {"specs": 2, "active": 1, "supervisors": 0, "workers": 2}


def assert_responsive_in_restart_loop(harness, strategy):
    """Assert that a supervisor serves all requests while it keeps failing to restart a child."""
    system = harness.system
    harness.start_supervisor(worker("child1"), worker("child2"), strategy=strategy, intensity=1_000_000_000)
    system.env["init"] = {"child1": "error"}
    harness.exit_worker(harness.children()["child1"], "kill")
    harness.until(lambda: harness.children()["child1"] == "restarting")
    assert refusal_reason(system.restart_child, "sup_test", "child1") == "restarting"
    assert refusal_reason(system.delete_child, "sup_test", "child1") == "restarting"
    assert system.get_childspec("sup_test", "child1").id == "child1"
    assert system.start_child("sup_test", worker("child3")) is not None
    if strategy is ONE_FOR_ONE:  # rest_for_one stops child3 at the next failed attempt.
        assert system.is_alive(harness.children()["child3"])
    system.terminate_child("sup_test", "child1")
    assert harness.children()["child1"] is None
    system.env["init"] = {}
    assert system.restart_child("sup_test", "child1") is not None
    system.stop_process("sup_test", "shutdown")


def test_hanging_restart_loop(harness):
    assert_responsive_in_restart_loop(harness, ONE_FOR_ONE)


def test_hanging_restart_loop_rest_for_one(harness):
    assert_responsive_in_restart_loop(harness, REST_FOR_ONE)


def test_hanging_restart_loop_simple(harness):
    start_pool(harness, intensity=1_000_000_000)
    pid = harness.system.start_child("sup_test", {}, "a")
    harness.system.env["init"] = {"a": "error"}
    harness.exit_worker(pid, "kill")
    harness.until(lambda: harness.children() == {"a": "restarting"})
    other = harness.system.start_child("sup_test", {}, "b")
    assert harness.system.is_alive(other)
    harness.system.stop_process("sup_test", "shutdown")


def test_code_change(harness):
    """Pids are kept, children missing from the new specification go last, and new ones are not started."""
    version = ReplaceableSpec(Supervisor(intensity=1, children=(worker("a"), worker("b"))))
    harness.start(version)
    before = harness.children()
    new = (worker("c"), worker("b", TRANSIENT, args={"new": True}))
    version.upgrade(harness, Supervisor(ONE_FOR_ALL, intensity=7, children=new))
    assert harness.children() == {"c": None, "b": before["b"], "a": before["a"]}
    assert harness.system.get_childspec("sup_test", "b").restart == TRANSIENT
    assert harness.system.find("sup_test").state.flags.intensity == 7
    harness.system.restart_child("sup_test", "c")
    harness.exit_worker(before["b"], "abnormal")
    after = harness.children()
    assert after["a"] not in (None, before["a"])
    assert harness.system.call("b", "args") == {"new": True}


def test_code_change_map(harness):
    """An invalid specification or `Ignore` changes nothing."""
    version = ReplaceableSpec(Supervisor(children=(worker("a"),)))
    harness.start(version)
    before = harness.children()
    with pytest.raises(OtpError, match="expected a Supervisor"):
        version.upgrade(harness, "nonsense")
    with pytest.raises(debug.NotSuspended):
        debug.change_code(harness.system, "sup_test")
    version.upgrade(harness, Ignore())
    assert harness.children() == before


def test_code_change_simple(harness):
    version = ReplaceableSpec(Supervisor(SIMPLE_ONE_FOR_ONE, children=(worker("member", args={"v": 1}),)))
    harness.start(version)
    pid = harness.system.start_child("sup_test", {"own": 1}, "a")
    version.upgrade(harness, Supervisor(SIMPLE_ONE_FOR_ONE, children=(worker("member", args={"v": 2}),)))
    assert harness.system.call(pid, "args") == {"v": 1, "own": 1}
    harness.exit_worker(pid, "abnormal")
    harness.children()
    assert harness.system.call("a", "args") == {"v": 2, "own": 1}
    assert harness.system.call(harness.system.start_child("sup_test", {}), "args") == {"v": 2}


def test_code_change_simple_map(harness):
    """The strategy cannot change from or to simple_one_for_one."""
    version = ReplaceableSpec(Supervisor(SIMPLE_ONE_FOR_ONE, children=(worker("member"),)))
    harness.start(version)
    with pytest.raises(Refused, match="bad_strategy"):
        version.upgrade(harness, Supervisor(children=(worker("member"),)))
    assert harness.system.start_child("sup_test", {}) is not None


def test_order_of_children(harness):
    """Children stay in start order despite restarts, and stop in reverse order."""
    harness.start_supervisor(*(worker(id) for id in "abcde"))
    harness.exit_worker(harness.children()["b"], "kill")
    harness.system.terminate_child("sup_test", "c")
    harness.system.restart_child("sup_test", "c")
    harness.system.start_child("sup_test", worker("f"))
    assert list(harness.children()) == list("abcdef")
    harness.system.env["terminated"].clear()
    harness.system.stop_process("sup_test", "shutdown")
    assert harness.system.env["terminated"] == list("fedcba")


def test_spec_named_by_string_is_resolved_again_on_restart(harness, monkeypatch):
    monkeypatch.setitem(globals(), "SPEC", Supervisor(children=(Child("a", WORKER),)))
    harness.start_supervisor(Child("lower", f"{__name__}:SPEC"))
    monkeypatch.setitem(globals(), "SPEC", Supervisor(children=(Child("b", WORKER),)))
    harness.system.kill("lower")
    harness.until(lambda: harness.system.whereis("b") and not harness.system.whereis("a"))

"""Tests of the pure supervision state machine, named after OTP's supervisor_SUITE where possible."""

import pytest

from flurm.otp import (
    ALL_SIGNIFICANT,
    ANY_SIGNIFICANT,
    BRUTAL,
    ONE_FOR_ALL,
    ONE_FOR_ONE,
    REST_FOR_ONE,
    SIMPLE_ONE_FOR_ONE,
    TEMPORARY,
    TRANSIENT,
    Child,
    SpecError,
    Supervisor,
)
from flurm.otp.supervision import ErrorResult
from tests.support.otp.supervision_driver import SupervisionDriver


def make_child(id, restart, **options):
    return Child(id, "m:Worker", restart=restart, **options)


def test_sup_start_starts_children_in_order():
    sup = SupervisionDriver("a", "b", "c")
    assert sup.init() is None
    assert sup.actions == ["start a", "start b", "start c"]


def test_sup_start_fail_stops_started_children_in_reverse_order():
    sup = SupervisionDriver("a", "b", "c", "d")
    sup.broken.add("c")
    assert sup.init() == ("failed_to_start_child", "c", "broken")
    assert sup.actions == ["start a", "start b", "start c", "stop b1", "stop a1"]


def test_sup_start_ignore_child_keeps_its_spec():
    sup = SupervisionDriver("a", "b")
    sup.ignored.add("a")
    assert sup.init() is None
    assert sup.children() == {"a": None, "b": "b1"}


def test_sup_start_ignore_temporary_child_removes_its_spec():
    sup = SupervisionDriver(make_child("a", TEMPORARY), "b")
    sup.ignored.add("a")
    assert sup.init() is None
    assert sup.children() == {"b": "b1"}


def test_sup_stop_stops_children_in_reverse_order():
    sup = SupervisionDriver("a", "b", "c").started()
    sup.invoke("shutdown")
    assert sup.actions == ["stop c1", "stop b1", "stop a1"]


@pytest.mark.parametrize("reason", ["normal", "shutdown", ("shutdown", "why"), "abnormal"])
def test_permanent_child_is_restarted_for_any_exit_reason(reason):
    sup = SupervisionDriver("a").started()
    assert sup.exit_child("a1", reason)
    assert sup.children() == {"a": "a2"}


@pytest.mark.parametrize("reason", ["normal", "shutdown", ("shutdown", "why")])
def test_transient_child_stays_down_and_keeps_spec_after_normal_exit(reason):
    sup = SupervisionDriver(make_child("a", TRANSIENT)).started()
    assert sup.exit_child("a1", reason)
    assert sup.children() == {"a": None}
    assert sup.reports[-1][0] == "progress"


def test_transient_child_that_fails_is_restarted():
    sup = SupervisionDriver(make_child("a", TRANSIENT)).started()
    assert sup.exit_child("a1")
    assert sup.children() == {"a": "a2"}


@pytest.mark.parametrize(("reason", "reported"), [("normal", False), ("shutdown", False), ("abnormal", True)])
def test_temporary_child_is_removed_instead_of_restarted(reason, reported):
    sup = SupervisionDriver(make_child("a", TEMPORARY)).started()
    assert sup.exit_child("a1", reason)
    assert sup.children() == {}
    assert (("child_terminated", "a", reason) in sup.reports) is reported


def test_one_for_one_restarts_only_the_child_that_failed():
    sup = SupervisionDriver("a", "b", "c", strategy=ONE_FOR_ONE).started()
    assert sup.exit_child("b1")
    assert sup.actions == ["start b"]
    assert sup.children() == {"a": "a1", "b": "b2", "c": "c1"}


def test_one_for_one_escalation():
    sup = SupervisionDriver("a", "b", strategy=ONE_FOR_ONE, intensity=4, period_s=3600).started()
    for incarnation in range(1, 5):
        assert sup.exit_child(f"a{incarnation}")
    assert not sup.exit_child("a5")
    assert sup.reports[-1] == ("shutdown", "a", "reached_max_restart_intensity")
    assert sup.children() == {"a": None, "b": "b1"}


def test_one_for_one_other_child_fails_restart_retries_only_that_one():
    sup = SupervisionDriver("a", "b", strategy=ONE_FOR_ONE).started()
    sup.broken.add("a")
    assert sup.exit_child("a1")
    assert sup.children() == {"a": "restarting", "b": "b1"}
    sup.broken.clear()
    assert sup.retry()
    assert sup.children() == {"a": "a2", "b": "b1"}


def test_one_for_all_stops_in_reverse_and_starts_in_order():
    sup = SupervisionDriver("a", "b", "c", strategy=ONE_FOR_ALL).started()
    assert sup.exit_child("b1")
    assert sup.actions == ["stop c1", "stop a1", "start a", "start b", "start c"]


def test_one_for_all_escalation():
    sup = SupervisionDriver("a", "b", strategy=ONE_FOR_ALL, intensity=1, period_s=10).started()
    assert sup.exit_child("a1")
    assert not sup.exit_child("b2")


def test_one_for_all_other_child_fails_restart():
    sup = SupervisionDriver("a", "b", "c", strategy=ONE_FOR_ALL).started()
    sup.broken.add("b")
    assert sup.exit_child("a1")
    assert sup.children() == {"a": "a2", "b": "restarting", "c": None}
    sup.broken.clear()
    sup.actions.clear()
    assert sup.retry()
    assert sup.actions == ["stop a2", "start a", "start b", "start c"]
    assert sup.children() == {"a": "a3", "b": "b2", "c": "c2"}


def test_one_for_all_removes_temporary_children():
    sup = SupervisionDriver("a", make_child("t", TEMPORARY), strategy=ONE_FOR_ALL).started()
    assert sup.exit_child("a1")
    assert sup.actions == ["stop t1", "start a"]
    assert sup.children() == {"a": "a2"}


def test_rest_for_one_restarts_later_children():
    sup = SupervisionDriver("a", "b", "c", "d", strategy=REST_FOR_ONE).started()
    assert sup.exit_child("b1")
    assert sup.actions == ["stop d1", "stop c1", "start b", "start c", "start d"]
    assert [id for kind, id, _ in sup.reports if kind == "restarted"] == ["b", "c", "d"]
    assert sup.children() == {"a": "a1", "b": "b2", "c": "c2", "d": "d2"}


def test_rest_for_one_escalation():
    sup = SupervisionDriver("a", "b", strategy=REST_FOR_ONE, intensity=1, period_s=10).started()
    assert sup.exit_child("b1")
    assert not sup.exit_child("a1")


def test_rest_for_one_other_child_fails_restart():
    sup = SupervisionDriver("a", "b", "c", strategy=REST_FOR_ONE).started()
    sup.broken.add("c")
    assert sup.exit_child("b1")
    assert sup.children() == {"a": "a1", "b": "b2", "c": "restarting"}
    sup.broken.clear()
    sup.actions.clear()
    assert sup.retry()
    assert sup.actions == ["start c"]


def test_failed_restarts_count_toward_intensity():
    sup = SupervisionDriver("a", intensity=3, period_s=10).started()
    sup.broken.add("a")
    still_running = [sup.exit_child("a1")] + [sup.retry() for _ in range(3)]
    assert still_running == [True, True, True, False]


def test_restarts_older_than_period_do_not_count():
    sup = SupervisionDriver("a", intensity=1, period_s=10).started()
    for incarnation in range(1, 20):
        assert sup.exit_child(f"a{incarnation}")
        sup.now_s += 10.1


def test_intensity_zero_never_restarts():
    assert not SupervisionDriver("a", intensity=0).started().exit_child("a1")


def test_retry_for_terminated_child_does_nothing():
    sup = SupervisionDriver("a", "b").started()
    sup.broken.add("a")
    sup.exit_child("a1")
    assert sup.invoke("terminate_child", "a") is None
    sup.actions.clear()
    assert sup.retry()
    assert sup.actions == []


def test_an_exit_of_an_unknown_pid_is_ignored():
    sup = SupervisionDriver("a").started()
    assert sup.exit_child("z9")
    assert sup.actions == []


def test_child_adm_start_child_rejects_duplicate_id():
    sup = SupervisionDriver("a").started()
    assert sup.invoke("start_child", Child("b", "m:Worker")) == "b1"
    assert sup.invoke("start_child", Child("b", "m:Worker")) == ErrorResult(("already_started", "b1"))
    sup.invoke("terminate_child", "b")
    assert sup.invoke("start_child", Child("b", "m:Worker")) == ErrorResult("already_present")


def test_child_adm_failed_start_leaves_no_spec():
    sup = SupervisionDriver("a").started()
    sup.broken.add("b")
    assert sup.invoke("start_child", Child("b", "m:Worker")) == ErrorResult("broken")
    assert sup.children() == {"a": "a1"}


def test_child_adm_terminate_restart_delete():
    sup = SupervisionDriver("a").started()
    assert sup.invoke("delete_child", "a") == ErrorResult("running")
    assert sup.invoke("restart_child", "a") == ErrorResult("running")
    assert sup.invoke("terminate_child", "a") is None
    assert sup.invoke("restart_child", "a") == "a2"
    sup.invoke("terminate_child", "a")
    assert sup.invoke("delete_child", "a") is None
    for method in ("terminate_child", "restart_child", "delete_child"):
        assert sup.invoke(method, "a") == ErrorResult("not_found")


def test_child_adm_of_a_restarting_child():
    sup = SupervisionDriver("a").started()
    sup.broken.add("a")
    sup.exit_child("a1")
    assert sup.invoke("restart_child", "a") == ErrorResult("restarting")
    assert sup.invoke("delete_child", "a") == ErrorResult("restarting")


def test_child_adm_simple_passes_extra_arguments_and_keeps_them_over_restarts():
    sup = SupervisionDriver(Child("t", "m:Worker", args={"x": 1}), strategy=SIMPLE_ONE_FOR_ONE).started()
    assert sup.invoke("start_child", {"y": 2}) == "t1"
    assert sup.exit_child("t1")
    assert sup.args == [{"x": 1, "y": 2}, {"x": 1, "y": 2}]


def test_child_adm_simple_refuses_ids():
    sup = SupervisionDriver("t", strategy=SIMPLE_ONE_FOR_ONE).started()
    pid = sup.invoke("start_child", {})
    for method in ("terminate_child", "restart_child", "delete_child"):
        assert sup.invoke(method, "t") == ErrorResult(SIMPLE_ONE_FOR_ONE)
    assert sup.invoke("terminate_child", pid) is None
    assert sup.children() == {}


def test_simple_one_for_one_escalation():
    sup = SupervisionDriver("t", strategy=SIMPLE_ONE_FOR_ONE, intensity=1, period_s=10).started()
    sup.invoke("start_child", {})
    sup.invoke("start_child", {})
    assert sup.exit_child("t1")
    assert not sup.exit_child("t2")


def test_simple_one_for_one_failed_restart_is_retried():
    sup = SupervisionDriver("t", strategy=SIMPLE_ONE_FOR_ONE).started()
    sup.invoke("start_child", {})
    sup.broken.add("t")
    assert sup.exit_child("t1")
    assert sup.children() == {"t": "restarting"}
    sup.broken.clear()
    assert sup.retry()
    assert sup.children() == {"t": "t2"}


def test_simple_one_for_one_shutdown_stops_all_at_once():
    sup = SupervisionDriver("t", strategy=SIMPLE_ONE_FOR_ONE).started()
    for _ in range(3):
        sup.invoke("start_child", {})
    sup.actions.clear()
    sup.invoke("shutdown")
    assert sup.actions == ["stop t1 t2 t3"]
    assert sup.machine.count_children()["active"] == 0


def test_count_children_and_which_children():
    sup = SupervisionDriver("a", Child("s", "m:SPEC"), make_child("t", TRANSIENT)).started()
    sup.exit_child("t1", "normal")
    assert sup.machine.count_children() == {"specs": 3, "active": 2, "supervisors": 1, "workers": 2}
    assert sup.machine.which_children() == [("a", "a1", "worker"), ("s", "s1", "supervisor"), ("t", None, "worker")]


def test_get_childspec_by_id_and_by_pid():
    sup = SupervisionDriver("a").started()
    assert sup.machine.get_childspec("a") is sup.machine.get_childspec("a1")
    assert sup.machine.get_childspec("b") == ErrorResult("not_found")


@pytest.mark.parametrize(
    ("shutdown_ms", "reason", "reported"),
    [(5000, "shutdown", False), (5000, "killed", True), (BRUTAL, "killed", False), (5000, "abnormal", True)],
)
def test_unexpected_exit_reason_is_reported_as_shutdown_error(shutdown_ms, reason, reported):
    sup = SupervisionDriver(Child("a", "m:Worker", shutdown_ms=shutdown_ms)).started()
    sup.stop_reasons["a1"] = reason
    sup.invoke("shutdown")
    assert (("shutdown_error", "a", reason) in sup.reports) is reported


def test_any_significant_stops_supervisor_when_one_child_exits():
    sup = SupervisionDriver(make_child("a", TEMPORARY, significant=True), "b", auto_shutdown=ANY_SIGNIFICANT).started()
    assert not sup.exit_child("a1", "normal")


def test_all_significant_stops_supervisor_when_last_child_exits():
    sup = SupervisionDriver(
        make_child("a", TRANSIENT, significant=True),
        make_child("b", TEMPORARY, significant=True),
        auto_shutdown=ALL_SIGNIFICANT,
    ).started()
    assert sup.exit_child("a1", "normal")
    assert not sup.exit_child("b1", "abnormal")


@pytest.mark.parametrize(
    "make",
    [
        lambda: Supervisor("two_for_one"),
        lambda: Supervisor(intensity=-1),
        lambda: Supervisor(period_s=0),
        lambda: Supervisor(SIMPLE_ONE_FOR_ONE),
        lambda: Supervisor(children=(Child("a", "m:Worker"), Child("a", "m:Worker"))),
        lambda: Supervisor(children=(make_child("a", TRANSIENT, significant=True),)),
        lambda: Child("a", "m:Worker", restart="sometimes"),
        lambda: Child("a", "m:Worker", shutdown_ms=-1),
        lambda: Child("a", "m:Worker", type="boss"),
        lambda: Child("a", "m.C"),
        lambda: Child("a", "m:Worker", significant=True),
    ],
)
def test_invalid_sup_flags_and_child_specs_are_rejected(make):
    with pytest.raises(SpecError):
        make()

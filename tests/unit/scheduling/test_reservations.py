"""Tests for the lifecycle, visibility and use of reservations."""

import time

import pytest

from flurm.bridge import configure
from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Refusal
from flurm.core.records.record import UNLIMITED
from flurm.core.records.reservations import ReservationRequest
from flurm.migrate.convert.reservations import convert_reservation
from flurm.sched.diagnostics.will_run import will_run
from flurm.sched.plan import plan
from flurm.slurm import name_service
from protocol import messages as wire
from protocol.constants import MessageType
from tests.support.bridge.request_helpers import make_job_description
from tests.support.core.world import start_on_first_core
from tests.support.scheduling.site import ALICE, BOB, SchedulingSite, list_reservations, load_config, make_spec


@pytest.mark.keys("ResvOverRun", "ResvProlog", "ResvEpilog", "PartitionName.ReqResv")
def test_reservation_runs_prolog_and_epilog_and_ends_its_jobs():
    site = SchedulingSite(
        "ResvOverRun=2", "ResvProlog=/before", "ResvEpilog=/after", "PartitionName=only Nodes=ALL ReqResv=YES"
    )
    site.reserve(in_s=60, minutes=5, nodes="n1")
    assert site.submit(partition="only") is Refusal.ACCESS_DENIED
    job, late = (site.run(2, 60, partition="only", reservation="r") for _ in range(2))
    site.wait(479)
    assert site.states(job, late) == "RUNNING PENDING"
    site.wait(1)
    assert site.states(job) == "TIMEOUT" and "held (Reservation r was deleted)" in site.explain(late)
    assert [run.programs + run.arguments for _, run in sorted(site.cluster.programs.items())] == [
        ("/before", "r"), ("/after", "r"),
    ]  # fmt: skip


@pytest.mark.parametrize(("flags", "states"), [("NO_HOLD_JOBS", "TIMEOUT RUNNING"), ("FLEX", "RUNNING PENDING")])
def test_flex_and_no_hold_jobs_let_jobs_outlive_reservation(flags, states):
    site = SchedulingSite()
    site.reserve(minutes=5, flags=flags, nodes="ALL")
    jobs = [site.run(4, reservation="r") for _ in range(2)]
    site.wait(301)
    assert site.states(*jobs) == states and site.job(jobs[1]).priority


@pytest.mark.parametrize("minutes", [1, 10])
def test_job_requeued_after_reservation_end_runs_without_it(minutes):
    site = SchedulingSite()
    site.reserve(minutes=5, flags="FLEX", nodes="n1")
    job = site.run(1, minutes, reservation="r")
    site.wait(301)
    site.execute(c.RequeueJob(ALICE, Target(job), now_s=site.now_s))
    site.wait(130)
    assert (site.states(job), site.job(job).restarts) == ("RUNNING", 1)


@pytest.mark.parametrize(
    ("flag", "starts"),
    [
        ("HOURLY", "Fri 08, Fri 09, Fri 10"),
        ("DAILY", "Fri 08, Sat 08, Sun 08"),
        ("WEEKDAY", "Fri 08, Mon 08, Tue 08"),
        ("WEEKEND", "Fri 08, Sat 08, Sun 08, Sat 08"),
        ("WEEKLY", "Fri 08, Fri 08"),
    ],
)
def test_recurrence_follows_local_time_across_dst(set_timezone, flag, starts):
    set_timezone("CET-1CEST,M3.5.0,M10.5.0/3")
    site = SchedulingSite()
    site.reserve(
        in_s=int(time.mktime((2030, 3, 29, 8, 0, 0, 0, 0, -1))) - site.now_s, minutes=10, flags=flag, nodes="n1"
    )
    jobs = [site.run(2, reservation="r") for _ in starts.split(",")]
    site.wait(30 * 24 * 3600)
    assert ", ".join(time.strftime("%a %H", time.localtime(site.job(job).start_s)) for job in jobs) == starts


@pytest.mark.parametrize("today", range(7))
def test_skipping_weekday_reservation_moves_friday_to_monday(set_timezone, today):
    set_timezone("UTC")
    site = SchedulingSite()
    friday_s = int(time.mktime((2030, 3, 29, 8, 0, 0, 0, 0, -1)))
    site.reserve(in_s=friday_s - site.now_s, flags="WEEKDAY", nodes="n1")
    site.execute(c.SetReservation(0, "r", ReservationRequest(skips=True), False, now_s=site.now_s + today * 86400))
    assert site.cluster.reservations["r"].start_s == friday_s + 3 * 86400


def test_floating_reservation_always_admits_only_short_jobs():
    site = SchedulingSite()
    site.reserve(in_s=1800, flags="TIME_FLOAT", nodes="ALL")
    site.wait(10**6)
    assert site.states(site.run(1, 31), site.run(1, 30)) == "PENDING RUNNING"


def test_purge_comp_deletes_idle_reservation():
    site = SchedulingSite()
    site.reserve(flags="PURGE_COMP", nodes="n1")
    site.run(reservation="r")
    site.wait(899)
    assert "r" in site.cluster.reservations
    site.wait(1)
    assert not site.cluster.reservations


def test_replace_swaps_allocated_node_for_idle_one():
    site = SchedulingSite()
    site.reserve(flags="REPLACE", node_count=1)
    job = site.run(reservation="r")
    assert (site.job(job).node_names, site.cluster.reservations["r"].nodes) == (("n1",), ("n2",))


@pytest.mark.old_machine_version
@pytest.mark.parametrize(("version", "nodes"), [(7, ("n2",)), (6, ("n1",))])
def test_replace_does_not_wait_for_a_tick_that_a_short_job_would_miss(version, nodes):
    site = SchedulingSite()
    site.reserve(flags="REPLACE", node_count=1)
    site.cluster = site.cluster.with_(machine_version=version)
    site.execute(c.ApplyPlan(starts=(start_on_first_core(site.submit(reservation="r")),), now_s=site.now_s))
    assert site.cluster.active and site.cluster.reservations["r"].nodes == nodes


def test_removed_nodes_are_replaced_only_if_requested_by_count():
    site = SchedulingSite(nodes=3)
    site.run(4)
    site.reserve("counted", node_count=1)
    site.reserve("named", flags="OVERLAP", nodes="n3")
    job = site.submit(reservation="named")
    site.execute(configure.build_configure_command(load_config(nodes=2), now_s=site.now_s, keep_changes=True))
    site.wait(601)
    assert [(info.name, info.node_list) for info in list_reservations(site, 0)] == [("counted", "n1"), ("named", None)]
    assert site.reason(job) == "Reservation"


def test_max_start_delay_lets_other_jobs_borrow_reservation():
    site = SchedulingSite()
    site.reserve(nodes="ALL", plain={"max_start_delay_s": 60})
    slow, quick = (
        site.run(4, user=BOB, warn_signal=10, warn_flags=0x100, warn_time_s=notice_s) for notice_s in (61, 60)
    )
    reserved_job = site.run(reservation="r")
    assert site.states(slow, quick, reserved_job) == "PENDING RUNNING PENDING"
    site.wait(60)
    assert site.states(quick, reserved_job) == "PREEMPTED RUNNING"


def test_new_reservation_invalidates_plan_and_affects_forecast():
    site = SchedulingSite()
    job = site.submit()
    command = plan(site.cluster, [job], site.now_s).command(site.cluster, site.now_s)
    site.reserve(in_s=60, flags="MAINT", nodes="ALL")
    site.execute(command)
    assert (
        site.states(job) == "PENDING" and will_run(site.cluster, make_spec(), site.now_s).start_s == site.now_s + 3660
    )


def test_reserved_cores_are_not_oversubscribed_by_other_jobs():
    site = SchedulingSite("PartitionName=shared Nodes=n1 OverSubscribe=FORCE:4")
    site.reserve(nodes="n1", core_counts=(1,))
    jobs = [site.run(partition="shared", reservation="r"), *(site.run(1, 10, BOB, "shared") for _ in range(2))]
    assert [site.job(job).allocation.shares[0].cores for job in jobs] == [1, 2, 2]


@pytest.mark.parametrize(
    "lists", [{"users": ("alice",)}, {"accounts": ("physics",)}, {"accounts": ("-arts",)}, {"groups": ("staff",)}]
)
def test_only_permitted_users_see_use_and_delete_reservation(lists, monkeypatch):
    monkeypatch.setattr(name_service, "groups_of", lambda uid: frozenset(["staff"] * (uid == ALICE)))
    monkeypatch.setattr(name_service, "user_name", lambda uid: None)
    site = SchedulingSite("PrivateData=reservations")
    site.reserve(flags="USER_DEL MAGNETIC", nodes="ALL", lists=lists)
    assert [len(list_reservations(site, uid)) for uid in (0, ALICE, BOB)] == [1, 1, 0]
    record = make_job_description(user_id=BOB, group_id=BOB, reservation="r")
    assert site.send_rpc(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, BOB).code is Refusal.RESERVATION_ACCESS
    change = wire.JobDescription(job_id_str=str(bobs_job := site.run(user=BOB)), reservation="r")
    assert site.send_rpc(MessageType.REQUEST_UPDATE_JOB, change, BOB).code is Refusal.RESERVATION_ACCESS
    assert site.states(bobs_job) == "PENDING"
    delete = MessageType.REQUEST_DELETE_RESERVATION, wire.ReservationName("r")
    assert (site.send_rpc(*delete, BOB).code, site.send_rpc(*delete, ALICE)) == (Refusal.USER_ID_MISSING, Done())


def test_qos_reservation_accepts_only_that_qos():
    site = SchedulingSite()
    site.add_qos("course")
    site.reserve(nodes="n1", lists={"qos": ("course",)})
    assert site.submit(reservation="r") is Refusal.RESERVATION_ACCESS
    assert site.states(site.run(reservation="r", qos="course")) == "RUNNING"


@pytest.mark.parametrize(("flags", "survives"), [("MAINT", True), ("PURGE_COMP", False)])
def test_imported_purge_time_applies_only_with_purge_comp(flags, survives):
    """slurmctld reports a purge time for every reservation."""
    site = SchedulingSite()
    site.reserve(flags=flags, nodes="n1")
    (info,) = list_reservations(site, 0)
    info.purge_comp_time = 300
    site.cluster = site.cluster.with_(
        reservations=site.cluster.reservations.set("r", convert_reservation(info, 0, site.now_s))
    )
    site.wait(301)
    assert ("r" in site.cluster.reservations) is survives


def test_default_purge_time_is_reported_without_purge_comp():
    site = SchedulingSite()
    site.reserve(nodes="n1")
    assert list_reservations(site, 0)[0].purge_comp_time == 300


def test_imported_reservation_is_reported_unchanged():
    site = SchedulingSite("Licenses=a:2")
    site.reserve(flags="DAILY", nodes="n[1-2]", core_counts=(3,), plain={"licenses": "a:1"})
    (before,) = list_reservations(site, 0)
    site.cluster = site.cluster.with_(
        reservations=site.cluster.reservations.set("r", convert_reservation(before, 0, site.now_s))
    )
    site.wait(60)
    assert list_reservations(site, 0) == [before]


@pytest.mark.parametrize("in_s", [0, 600])
@pytest.mark.parametrize("lists", [{"users": ("bob",)}, {"accounts": ("arts",)}])
def test_update_that_locks_out_existing_job_is_rejected(in_s, lists):
    site = SchedulingSite()
    site.reserve(in_s=in_s, nodes="n1")
    job, change = (
        site.run(reservation="r"),
        c.SetReservation(0, "r", ReservationRequest(lists=lists, uids={"bob": BOB}), now_s=site.now_s),
    )
    assert site.execute(change).code is Refusal.RESERVATION_BUSY
    site.cancel(job)
    assert site.execute(change) == Done()


def test_tracked_licenses_appear_in_reservation_tres():
    site = SchedulingSite("Licenses=sim:3,cad:1", "AccountingStorageTRES=license/sim")
    site.reserve(flags="ANY_NODES", plain={"licenses": "sim:2,cad"})
    assert list_reservations(site, 0)[0].tres_str == "license/sim=2"


@pytest.mark.parametrize(
    ("length", "start_h", "hours"),
    [("end", 3, (3, 4)), ("end", 0, (0, 4)), ("end", 5, None), ("duration", 3, (3, 5)), ("duration", 5, (5, 7))],
)
def test_new_start_keeps_end_or_duration_whichever_was_set_last(length, start_h, hours):
    site = SchedulingSite()
    site.reserve(in_s=2 * 3600, nodes="n1")
    now_s = site.now_s
    updates = {"end": ReservationRequest(end_s=now_s + 4 * 3600), "duration": ReservationRequest(duration_s=2 * 3600)}
    for update in (updates["end"], updates[length]):
        assert site.execute(c.SetReservation(0, "r", update, now_s=now_s)) == Done()
    reply = site.execute(c.SetReservation(0, "r", ReservationRequest(now_s + start_h * 3600), now_s=now_s))
    assert reply == Done() if hours else reply.code is Refusal.INVALID_TIME_VALUE
    (info,) = list_reservations(site, 0)
    assert [info.start_time, info.end_time] == [now_s + hour * 3600 for hour in hours or (2, 4)]


def test_end_time_in_past_is_rejected():
    site = SchedulingSite()
    site.reserve(nodes="n1")
    job = site.run(reservation="r")
    assert (
        site.execute(c.SetReservation(0, "r", ReservationRequest(end_s=site.now_s - 3600), now_s=site.now_s)).code
        is Refusal.INVALID_TIME_VALUE
    )
    site.wait(60)
    assert site.states(job) == "RUNNING"


@pytest.mark.parametrize("count", [1, 2, 4])
def test_node_list_overrides_node_count_on_creation(count):
    site = SchedulingSite(nodes=4)
    site.reserve(nodes="n[2-4]", node_count=count)
    assert site.cluster.reservations["r"].nodes == ("n2", "n3", "n4")


def test_node_list_with_count_still_checks_for_running_jobs():
    site = SchedulingSite(nodes=4)
    site.run(required_nodes="n2")
    assert site.reserve(nodes="n[2-3]", node_count=2).code is Refusal.NODES_BUSY
    site.reserve(nodes="n1")
    assert (
        site.execute(c.SetReservation(0, "r", ReservationRequest(nodes="n[2-3]", node_count=2), now_s=site.now_s)).code
        is Refusal.NODES_BUSY
    )
    site.execute(c.SetReservation(0, "r", ReservationRequest(nodes="n[3-4]", node_count=1), now_s=site.now_s))
    assert site.cluster.reservations["r"].nodes == ("n3",)


def move_to_reservation(site, job, name, uid=0):
    return site.execute(c.UpdateJob(uid, Target(job), {"reservation": name}, now_s=site.now_s))


def test_running_job_moved_out_by_operator_outlives_reservation():
    site = SchedulingSite()
    site.reserve(minutes=5, nodes="n1")
    moved_out, other = (site.run(1, 60, reservation="r") for _ in range(2))
    assert move_to_reservation(site, other, None, uid=ALICE).code is Refusal.JOB_NOT_PENDING
    assert move_to_reservation(site, moved_out, None) == Done()
    site.wait(301)
    assert site.states(moved_out, other) == "RUNNING TIMEOUT"


def test_running_job_moved_in_uses_reservation_licenses_and_end():
    site = SchedulingSite("Licenses=a:2")
    job = site.run(1, 60, licenses="a")
    site.reserve(minutes=5, flags="ANY_NODES", plain={"licenses": "a"})
    other = site.run(1, 60, licenses="a")
    assert site.states(other) == "PENDING" and move_to_reservation(site, job, "r") == Done()
    site.wait()
    assert site.states(job, other) == "RUNNING RUNNING"
    site.wait(301)
    assert site.states(job, other) == "TIMEOUT RUNNING"


@pytest.mark.parametrize(
    ("name", "refusal"),
    [("none", Refusal.RESERVATION_INVALID), ("bobs", Refusal.RESERVATION_ACCESS), ("r,s", Refusal.JOB_NOT_PENDING)],
)
def test_running_job_can_move_only_to_one_accessible_reservation(name, refusal):
    site = SchedulingSite(nodes=4)
    site.reserve(nodes="n1"), site.reserve("s", nodes="n2")
    site.reserve("bobs", nodes="n3", lists={"users": ("bob",)}, uids={"bob": BOB})
    assert move_to_reservation(site, site.run(reservation="r"), name).code is refusal


def test_explicit_move_from_magnetic_reservation_survives_requeue():
    site = SchedulingSite()
    site.reserve(nodes="n1", flags="MAGNETIC"), site.reserve("s", nodes="n2")
    job = site.run()
    assert site.job(job).is_magnetic and move_to_reservation(site, job, "s") == Done()
    site.execute(c.RequeueJob(0, Target(job), now_s=site.now_s))
    assert site.job(job).spec.reservation == "s"


@pytest.mark.parametrize(
    ("flags", "minutes", "attracted"), [("", 60, True), ("", 61, False), ("FLEX", 61, True), ("", UNLIMITED, True)]
)
def test_magnetic_reservation_skips_job_that_would_outlast_it(flags, minutes, attracted):
    site = SchedulingSite()
    site.reserve(nodes="n1", flags=f"MAGNETIC {flags}", minutes=60)
    job = site.run(1, minutes)
    assert (site.states(job), site.job(job).is_magnetic) == ("RUNNING", attracted)


def test_explicit_request_may_outlast_magnetic_reservation():
    site = SchedulingSite()
    site.reserve(nodes="n1", flags="MAGNETIC", minutes=60)
    assert site.states(site.run(1, 61, reservation="r")) == "RUNNING"


def test_magnetic_reservation_allows_for_resv_over_run():
    site = SchedulingSite("ResvOverRun=10")
    site.reserve(nodes="n1", flags="MAGNETIC", minutes=60)
    assert [site.job(site.run(1, minutes)).is_magnetic for minutes in (71, 70)] == [False, True]


@pytest.mark.parametrize("requested", ["small,big", "big,small"])
def test_job_needs_only_one_large_enough_reservation(requested):
    site = SchedulingSite(nodes=3)
    site.reserve("small", nodes="n1"), site.reserve("big", nodes="n[2-3]")
    assert will_run(site.cluster, make_spec(2, min_nodes=2, reservation=requested), site.now_s).start_s == site.now_s
    assert site.submit(3, min_nodes=3, reservation=requested) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    assert site.job(site.run(2, min_nodes=2, reservation=requested)).node_names == ("n2", "n3")

"""Reservations over time, and who may see and use them."""

import time

import pytest

from flurm.bridge import configure, users
from flurm.bridge.importing.reservations import reservation_of
from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Refusal
from flurm.core.records.record import UNLIMITED
from flurm.core.records.reservations import Wish
from flurm.sched.forecast import will_run
from flurm.sched.plan import plan
from protocol import messages as wire
from protocol.constants import MessageType
from tests.bridge.sent import description
from tests.scheduling.site import ALICE, BOB, Site, config_of, spec_of


def listed(site, uid):
    return site.ask(MessageType.REQUEST_RESERVATION_INFO, wire.ReservationInfoRequest(), uid)[1].reservation_array


@pytest.mark.keys("ResvOverRun", "ResvProlog", "ResvEpilog", "PartitionName.ReqResv")
def test_a_reservation_begins_and_ends_with_its_programs_and_its_jobs():
    site = Site("ResvOverRun=2", "ResvProlog=/before", "ResvEpilog=/after", "PartitionName=only Nodes=ALL ReqResv=YES")
    site.reserve(in_s=60, minutes=5, nodes="n1")
    assert site.submit(partition="only") is Refusal.ACCESS_DENIED
    job, late = (site.run(2, 60, partition="only", reservation="r") for _ in range(2))
    site.wait(479)
    assert site.states(job, late) == "RUNNING PENDING"
    site.wait(1)
    assert site.states(job) == "TIMEOUT" and "held (Reservation r was deleted)" in site.why(late)
    assert [run.programs + run.arguments for _, run in sorted(site.cluster.programs.items())] == [
        ("/before", "r"), ("/after", "r"),
    ]  # fmt: skip


@pytest.mark.parametrize(("flags", "states"), [("NO_HOLD_JOBS", "TIMEOUT RUNNING"), ("FLEX", "RUNNING PENDING")])
def test_flags_let_jobs_outlive_it(flags, states):
    site = Site()
    site.reserve(minutes=5, flags=flags, nodes="ALL")
    jobs = [site.run(4, reservation="r") for _ in range(2)]
    site.wait(301)
    assert site.states(*jobs) == states and site.job(jobs[1]).priority


@pytest.mark.parametrize("minutes", [1, 10])
def test_a_job_that_is_requeued_when_its_reservation_is_no_more_goes_on_without_it(minutes):
    site = Site()
    site.reserve(minutes=5, flags="FLEX", nodes="n1")
    job = site.run(1, minutes, reservation="r")
    site.wait(301)
    site.do(c.RequeueJob(ALICE, Target(job), now_s=site.now_s))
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
def test_it_repeats_by_the_clock_on_the_wall_when_summer_time_begins(zone, flag, starts):
    zone("CET-1CEST,M3.5.0,M10.5.0/3")
    site = Site()
    site.reserve(
        in_s=int(time.mktime((2030, 3, 29, 8, 0, 0, 0, 0, -1))) - site.now_s, minutes=10, flags=flag, nodes="n1"
    )
    jobs = [site.run(2, reservation="r") for _ in starts.split(",")]
    site.wait(30 * 24 * 3600)
    assert ", ".join(time.strftime("%a %H", time.localtime(site.job(job).start_s)) for job in jobs) == starts


@pytest.mark.parametrize("today", range(7))
def test_a_skipped_friday_is_followed_by_monday_on_whichever_day_it_is_skipped(zone, today):
    zone("UTC")
    site = Site()
    friday_s = int(time.mktime((2030, 3, 29, 8, 0, 0, 0, 0, -1)))
    site.reserve(in_s=friday_s - site.now_s, flags="WEEKDAY", nodes="n1")
    site.do(c.Reserve(0, "r", Wish(skips=True), False, now_s=site.now_s + today * 86400))
    assert site.cluster.reservations["r"].start_s == friday_s + 3 * 86400


def test_one_that_floats_keeps_nodes_for_short_jobs_for_ever():
    site = Site()
    site.reserve(in_s=1800, flags="TIME_FLOAT", nodes="ALL")
    site.wait(10**6)
    assert site.states(site.run(1, 31), site.run(1, 30)) == "PENDING RUNNING"


def test_one_is_purged_when_it_has_been_idle_for_its_time():
    site = Site()
    site.reserve(flags="PURGE_COMP", nodes="n1")
    site.run(reservation="r")
    site.wait(899)
    assert "r" in site.cluster.reservations
    site.wait(1)
    assert not site.cluster.reservations


def test_with_replace_it_always_has_an_idle_node():
    site = Site()
    site.reserve(flags="REPLACE", node_count=1)
    job = site.run(reservation="r")
    assert (site.job(job).node_names, site.cluster.reservations["r"].nodes) == (("n1",), ("n2",))


def test_nodes_that_vanish_are_replaced_or_done_without():
    site = Site(nodes=3)
    site.run(4)
    site.reserve("counted", node_count=1)
    site.reserve("named", flags="OVERLAP", nodes="n3")
    job = site.submit(reservation="named")
    site.do(configure.command(config_of(nodes=2), now_s=site.now_s, keep_changes=True))
    site.wait(601)
    assert [(each.name, each.node_list) for each in listed(site, 0)] == [("counted", "n1"), ("named", None)]
    assert site.reason(job) == "Reservation"


def test_a_job_that_leaves_in_time_may_borrow_it():
    site = Site()
    site.reserve(nodes="ALL", plain={"max_start_delay_s": 60})
    slow, quick = (site.run(4, user=BOB, warn_signal=10, warn_flags=0x100, warn_time_s=each) for each in (61, 60))
    own = site.run(reservation="r")
    assert site.states(slow, quick, own) == "PENDING RUNNING PENDING"
    site.wait(60)
    assert site.states(quick, own) == "PREEMPTED RUNNING"


def test_a_plan_from_before_it_was_made_is_dropped_and_forecasts_know_it():
    site = Site()
    job = site.submit()
    command = plan(site.cluster, [job], site.now_s).command(site.cluster, site.now_s)
    site.reserve(in_s=60, flags="MAINT", nodes="ALL")
    site.do(command)
    assert site.states(job) == "PENDING" and will_run(site.cluster, spec_of(), site.now_s).start_s == site.now_s + 3660


def test_reserved_cores_are_not_shared_either():
    site = Site("PartitionName=shared Nodes=n1 OverSubscribe=FORCE:4")
    site.reserve(nodes="n1", core_counts=(1,))
    jobs = [site.run(partition="shared", reservation="r"), *(site.run(1, 10, BOB, "shared") for _ in range(2))]
    assert [site.job(job).allocation.shares[0].cores for job in jobs] == [1, 2, 2]


@pytest.mark.parametrize(
    "lists", [{"users": ("alice",)}, {"accounts": ("physics",)}, {"accounts": ("-arts",)}, {"groups": ("staff",)}]
)
def test_only_its_people_use_see_and_delete_it(lists, monkeypatch):
    monkeypatch.setattr(users, "groups_of", lambda uid: frozenset(["staff"] * (uid == ALICE)))
    monkeypatch.setattr(users, "user_name", lambda uid: None)
    site = Site("PrivateData=reservations")
    site.reserve(flags="USER_DEL MAGNETIC", nodes="ALL", lists=lists)
    assert [len(listed(site, uid)) for uid in (0, ALICE, BOB)] == [1, 1, 0]
    record = description(user_id=BOB, group_id=BOB, reservation="r")
    assert site.ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, BOB).code is Refusal.RESERVATION_ACCESS
    change = wire.JobDescription(job_id_str=str(his := site.run(user=BOB)), reservation="r")
    assert site.ask(MessageType.REQUEST_UPDATE_JOB, change, BOB).code is Refusal.RESERVATION_ACCESS
    assert site.states(his) == "PENDING"
    delete = MessageType.REQUEST_DELETE_RESERVATION, wire.ReservationName("r")
    assert (site.ask(*delete, BOB).code, site.ask(*delete, ALICE)) == (Refusal.USER_ID_MISSING, Done())


def test_one_for_a_qos_takes_jobs_of_that_qos():
    site = Site()
    site.qos("course")
    site.reserve(nodes="n1", lists={"qos": ("course",)})
    assert site.submit(reservation="r") is Refusal.RESERVATION_ACCESS
    assert site.states(site.run(reservation="r", qos="course")) == "RUNNING"


@pytest.mark.parametrize(("flags", "stays"), [("MAINT", True), ("PURGE_COMP", False)])
def test_one_that_is_imported_is_purged_only_with_the_flag_though_slurmctld_tells_a_time_of_each(flags, stays):
    site = Site()
    site.reserve(flags=flags, nodes="n1")
    (told,) = listed(site, 0)
    told.purge_comp_time = 300
    site.cluster = site.cluster.with_(
        reservations=site.cluster.reservations.set("r", reservation_of(told, 0, site.now_s))
    )
    site.wait(301)
    assert ("r" in site.cluster.reservations) is stays


def test_one_that_is_never_purged_is_shown_with_the_time_that_the_flag_would_bring():
    site = Site()
    site.reserve(nodes="n1")
    assert listed(site, 0)[0].purge_comp_time == 300


def test_one_that_is_imported_is_shown_as_it_was():
    site = Site("Licenses=a:2")
    site.reserve(flags="DAILY", nodes="n[1-2]", core_counts=(3,), plain={"licenses": "a:1"})
    (before,) = listed(site, 0)
    site.cluster = site.cluster.with_(
        reservations=site.cluster.reservations.set("r", reservation_of(before, 0, site.now_s))
    )
    site.wait(60)
    assert listed(site, 0) == [before]


@pytest.mark.parametrize("in_s", [0, 600])
@pytest.mark.parametrize("lists", [{"users": ("bob",)}, {"accounts": ("arts",)}])
def test_a_change_that_would_lock_out_one_of_its_jobs_is_refused(in_s, lists):
    site = Site()
    site.reserve(in_s=in_s, nodes="n1")
    job, change = site.run(reservation="r"), c.Reserve(0, "r", Wish(lists=lists, uids={"bob": BOB}), now_s=site.now_s)
    assert site.do(change).code is Refusal.RESERVATION_BUSY
    site.cancel(job)
    assert site.do(change) == Done()


def test_licenses_that_are_tracked_are_among_its_tres():
    site = Site("Licenses=sim:3,cad:1", "AccountingStorageTRES=license/sim")
    site.reserve(flags="ANY_NODES", plain={"licenses": "sim:2,cad"})
    assert listed(site, 0)[0].tres_str == "license/sim=2"


@pytest.mark.parametrize(
    ("length", "start_h", "hours"),
    [("end", 3, (3, 4)), ("end", 0, (0, 4)), ("end", 5, None), ("duration", 3, (3, 5)), ("duration", 5, (5, 7))],
)
def test_another_start_keeps_the_end_or_the_duration_whichever_was_given_last(length, start_h, hours):
    site = Site()
    site.reserve(in_s=2 * 3600, nodes="n1")
    now_s = site.now_s
    given = {"end": Wish(end_s=now_s + 4 * 3600), "duration": Wish(duration_s=2 * 3600)}
    for wish in (given["end"], given[length]):
        assert site.do(c.Reserve(0, "r", wish, now_s=now_s)) == Done()
    answer = site.do(c.Reserve(0, "r", Wish(now_s + start_h * 3600), now_s=now_s))
    assert answer == Done() if hours else answer.code is Refusal.INVALID_TIME_VALUE
    (shown,) = listed(site, 0)
    assert [shown.start_time, shown.end_time] == [now_s + hour * 3600 for hour in hours or (2, 4)]


def test_an_end_in_the_past_is_refused_and_ends_no_job():
    site = Site()
    site.reserve(nodes="n1")
    job = site.run(reservation="r")
    assert (
        site.do(c.Reserve(0, "r", Wish(end_s=site.now_s - 3600), now_s=site.now_s)).code is Refusal.INVALID_TIME_VALUE
    )
    site.wait(60)
    assert site.states(job) == "RUNNING"


@pytest.mark.parametrize("count", [1, 2, 4])
def test_a_new_one_has_the_nodes_that_it_names_whatever_their_count_says(count):
    site = Site(nodes=4)
    site.reserve(nodes="n[2-4]", node_count=count)
    assert site.cluster.reservations["r"].nodes == ("n2", "n3", "n4")


def test_a_count_beside_named_nodes_does_not_hide_their_jobs():
    site = Site(nodes=4)
    site.run(required_nodes="n2")
    assert site.reserve(nodes="n[2-3]", node_count=2).code is Refusal.NODES_BUSY
    site.reserve(nodes="n1")
    assert site.do(c.Reserve(0, "r", Wish(nodes="n[2-3]", node_count=2), now_s=site.now_s)).code is Refusal.NODES_BUSY
    site.do(c.Reserve(0, "r", Wish(nodes="n[3-4]", node_count=1), now_s=site.now_s))
    assert site.cluster.reservations["r"].nodes == ("n3",)


def moved(site, job, name, by=0):
    return site.do(c.UpdateJob(by, Target(job), {"reservation": name}, now_s=site.now_s))


def test_a_running_job_that_an_operator_takes_out_outlives_the_reservation():
    site = Site()
    site.reserve(minutes=5, nodes="n1")
    saved, other = (site.run(1, 60, reservation="r") for _ in range(2))
    assert moved(site, other, None, by=ALICE).code is Refusal.JOB_NOT_PENDING
    assert moved(site, saved, None) == Done()
    site.wait(301)
    assert site.states(saved, other) == "RUNNING TIMEOUT"


def test_a_running_job_that_is_moved_into_a_reservation_has_its_licenses_and_its_end():
    site = Site("Licenses=a:2")
    job = site.run(1, 60, licenses="a")
    site.reserve(minutes=5, flags="ANY_NODES", plain={"licenses": "a"})
    other = site.run(1, 60, licenses="a")
    assert site.states(other) == "PENDING" and moved(site, job, "r") == Done()
    site.wait()
    assert site.states(job, other) == "RUNNING RUNNING"
    site.wait(301)
    assert site.states(job, other) == "TIMEOUT RUNNING"


@pytest.mark.parametrize(
    ("name", "refusal"),
    [("none", Refusal.RESERVATION_INVALID), ("bobs", Refusal.RESERVATION_ACCESS), ("r,s", Refusal.JOB_NOT_PENDING)],
)
def test_a_running_job_is_moved_only_to_one_reservation_that_is_open_to_it(name, refusal):
    site = Site(nodes=4)
    site.reserve(nodes="n1"), site.reserve("s", nodes="n2")
    site.reserve("bobs", nodes="n3", lists={"users": ("bob",)}, uids={"bob": BOB})
    assert moved(site, site.run(reservation="r"), name).code is refusal


def test_a_job_that_was_drawn_in_and_then_moved_is_requeued_to_where_it_was_moved():
    site = Site()
    site.reserve(nodes="n1", flags="MAGNETIC"), site.reserve("s", nodes="n2")
    job = site.run()
    assert site.job(job).is_drawn and moved(site, job, "s") == Done()
    site.do(c.RequeueJob(0, Target(job), now_s=site.now_s))
    assert site.job(job).spec.reservation == "s"


@pytest.mark.parametrize(
    ("flags", "minutes", "drawn"), [("", 60, True), ("", 61, False), ("FLEX", 61, True), ("", UNLIMITED, True)]
)
def test_a_job_is_not_drawn_into_a_reservation_whose_end_would_cut_it_short(flags, minutes, drawn):
    site = Site()
    site.reserve(nodes="n1", flags=f"MAGNETIC {flags}", minutes=60)
    job = site.run(1, minutes)
    assert (site.states(job), site.job(job).is_drawn) == ("RUNNING", drawn)


def test_a_job_that_names_it_may_be_longer():
    site = Site()
    site.reserve(nodes="n1", flags="MAGNETIC", minutes=60)
    assert site.states(site.run(1, 61, reservation="r")) == "RUNNING"


def test_a_longer_one_is_drawn_in_where_jobs_may_run_over():
    site = Site("ResvOverRun=10")
    site.reserve(nodes="n1", flags="MAGNETIC", minutes=60)
    assert [site.job(site.run(1, minutes)).is_drawn for minutes in (71, 70)] == [False, True]


@pytest.mark.parametrize("named", ["small,big", "big,small"])
def test_it_is_enough_that_one_of_its_reservations_has_as_many_nodes_as_a_job_needs(named):
    site = Site(nodes=3)
    site.reserve("small", nodes="n1"), site.reserve("big", nodes="n[2-3]")
    assert will_run(site.cluster, spec_of(2, min_nodes=2, reservation=named), site.now_s).start_s == site.now_s
    assert site.submit(3, min_nodes=3, reservation=named) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    assert site.job(site.run(2, min_nodes=2, reservation=named)).node_names == ("n2", "n3")

"""Jobs that are shared: offered, locked, run elsewhere, and what users do to them meanwhile."""

import pytest

from flurm.bridge.jobs.hooks import Verdict
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core.effects import Done, SiblingsChanged, SignalJob
from flurm.core.federation import copies, post
from flurm.core.jobs.deadlines import due
from flurm.core.jobs.targets import Target
from flurm.core.records.buffers import BufferTerms, Pools
from flurm.core.records.enums import JobFlag, JobState, Reason, Refusal
from flurm.core.records.record import UNLIMITED
from flurm.core.records.ties import Phase
from flurm.sched.explain import explain
from flurm.sched.why import why
from protocol.versions import Version
from tests.core.world import ALICE, BOB, ROOT, World, code
from tests.federation.league import ACTIVE, DRAIN, INACTIVE, League


def away(league: League, **asked) -> int:
    """A job of a that runs on b."""
    job = league.a.submit(**asked)
    assert league.start_on(league.b) == [job]
    return job


def lent(league: League) -> int:
    """One whose lock b has, and has not used."""
    job = league.a.submit()
    league.talk()
    league.b.schedule()
    league.talk()
    assert league.a.job(job).tie.phase is Phase.LENT
    return job


def test_a_cluster_in_no_federation_has_plain_ids_and_nothing_of_one():
    world = World()
    job = world.start()
    assert (job, world.job(job).tie, world.cluster.last_letter) == (1, None, 0)
    assert SiblingsChanged() not in world.effects


@pytest.mark.parametrize("version", [Version.V22_05, Version.V24_11, max(Version)])
def test_a_copy_is_what_the_user_asked_for_with_the_defaults_of_its_own_cluster(version):
    league = League(version=version)
    asked = {"comment": "why", "time_limit_min": 7, "nice": 5, "requeue": False, "num_tasks": 2, "argv": ("s", "x")}
    job = league.b.submit(**asked)
    league.talk()
    there, here = league.a.job(job), league.b.job(job)
    assert job == (2 << 26) + 1
    assert there.script == here.script.with_(size=there.script.size)
    assert {name: getattr(there.spec, name, None) or getattr(there.script, name, False) for name in asked} == asked
    assert (there.spec.user_id, there.spec.memory_per_cpu_mib, here.spec.memory_per_cpu_mib) == (ALICE, 100, 200)


@pytest.mark.parametrize(
    ("asked", "have"),
    [
        ({}, "abc"),
        ({"clusters": "all"}, "abc"),
        ({"clusters": "c,A"}, "ac"),
        ({"cluster_features": "b,c"}, "bc"),
        ({"cluster_features": "!b"}, "ac"),
        ({"cluster_features": "b,c", "clusters": "a,b"}, "b"),
        ({"array": "1-3"}, "a"),
        ({"immediate": True}, "a"),
        ({"burst_buffer": "#BB_LUA"}, "a"),
        ({"hold": True}, "a"),
    ],
)
def test_a_job_is_queued_where_it_may_run(asked, have):
    league = League("abc")
    job = league.a.submit(**asked)
    league.talk()
    queued = [each.name for each in league.members.values() if each.has(job) and not each.job(job).flags]
    assert "".join(queued) == have


def test_a_job_that_no_cluster_may_run_is_refused():
    a = League().a
    assert a.refused(cluster_features="x") is a.refused(cluster_features="!a,b") is Refusal.INVALID_CLUSTER_FEATURE
    assert a.refused(clusters="a", cluster_features="b") is Refusal.FED_NO_VALID_CLUSTERS
    assert a.refused(clusters="b", array="1-2") is Refusal.FED_NO_VALID_CLUSTERS


def test_a_draining_cluster_gets_no_job_and_starts_what_it_has_but_an_inactive_one_does_not():
    league = League()
    first = league.b.submit(clusters="b")
    league.states["b"] = INACTIVE
    league.announce()
    assert league.b.schedule() == []
    league.states["b"] = DRAIN
    league.announce()
    assert league.b.refused() is Refusal.SUBMISSIONS_DISABLED
    assert league.a.job(league.a.submit()).tie.viable == 0b01
    assert league.b.schedule() == [first]


def test_a_sibling_that_could_never_run_a_job_declines_it():
    league = League()
    league.b.do(c.DeletePartition(ROOT, "long", now_s=1000))
    job = league.a.submit(partition="long")
    league.talk()
    assert (league.b.has(job), league.a.job(job).tie.active) == (False, 0b01)


def test_a_job_that_all_decline_is_shown_at_its_origin_until_it_is_changed():
    league = League()
    league.b.do(c.DeletePartition(ROOT, "long", now_s=1000))
    job = league.a.submit(partition="long", clusters="b")
    league.talk()
    assert league.a.schedule() == [] and not league.a.job(job).flags & JobFlag.REVOKED
    assert "federation rejected it" in why(league.a.cluster, league.a.job(job), {}, 1000)
    league.a.update(job, partitions=("debug",))
    assert league.start_on(league.b) == [job]


def test_many_jobs_are_cancelled_in_a_hurry_as_one_is():
    home = League(buffers=BufferTerms()).a
    home.cluster = home.cluster.with_(pools=Pools(()))
    job = home.submit(burst_buffer="#BB_LUA", buffer_bytes=0)
    while home.job(job).launch != "wanted":
        home.schedule()
        home.do(c.BufferCallDone(home.job(job).buffer.run, now_s=1000))
    home.do(c.KillJobs(ALICE, (Target(job),), hurry=True, now_s=1000))
    assert home.job(job).buffer_stage == "teardown"


def test_a_siblings_plugins_and_partitions_have_their_say_about_a_copy():
    league = League("abc")
    league.b.config = Config(job_submit_plugins=("lua",))
    league.b.plugins = lambda record, job, context: Verdict(code=1 if context.uid == ALICE else 0)
    league.c.do(c.UpdatePartition(ROOT, "debug", changes={"allow_alloc_nodes": "login"}, now_s=1000))
    refused, taken = league.a.submit(submit_host="far"), league.a.submit(user=BOB, submit_host="login")
    league.talk()
    assert (league.a.job(refused).tie.active, league.a.job(taken).tie.active) == (0b001, 0b111)


def test_a_job_that_its_origins_plugins_have_put_ahead_is_taken_elsewhere_as_any_other():
    league = League("ab")
    job = league.a.submit(nice=-100)
    league.talk()
    assert (league.a.job(job).spec.nice, league.b.job(job).spec.nice) == (-100, 0)


def test_when_the_origin_starts_a_job_the_copies_go():
    league = League("abc")
    job = league.a.submit()
    league.talk()
    league.b.schedule()
    assert league.a.schedule() == [job]
    assert league.start_on(league.b) == []
    assert not league.b.has(job) and not league.c.has(job)


def test_the_origin_keeps_a_revoked_record_of_a_run_elsewhere_and_hears_how_it_ends():
    league = League("abc")
    job = away(league)
    assert league.a.job(job).flags == JobFlag.REVOKED and not league.c.has(job)
    assert league.a.schedule() == []
    league.b.end(job, 3 << 8)
    league.talk()
    assert (league.a.state(job), league.a.job(job).exit_status) == (JobState.FAILED, 3 << 8)


def test_the_origins_deadline_does_not_end_what_runs_elsewhere():
    league = League()
    away(league, time_limit_min=10, deadline_s=1000 + 660)
    assert due(league.a.cluster, 1300).past_deadline == ()


def test_a_lock_goes_back_where_the_room_is_gone():
    league = League()
    job = lent(league)
    assert league.a.schedule() == [] and league.a.job(job).reason is Reason.FED_JOB_LOCK
    own = league.b.submit(user=ROOT, clusters="b", requested_priority=UNLIMITED - 2)
    assert league.b.schedule() == [own]
    league.talk()
    assert league.a.schedule() == [job]


def test_an_unlock_that_a_deposed_leader_sends_late_does_not_take_back_a_newer_lock():
    league = League()
    job = lent(league)
    league.wait(copies.UNUSED_S)
    late = league.write(league.b, league.a)
    league.b.schedule()
    league.talk()
    assert league.b.schedule() == [job]
    league.deliver(late, league.b, league.a)
    assert league.a.schedule() == []


def test_flurm_why_says_that_the_matter_is_another_clusters():
    league = League()
    runs = away(league, min_cpus=1)
    waits = league.a.submit(clusters="b", min_cpus=1)
    league.talk()
    league.b.schedule()
    asked = (league.a, runs), (league.a, waits), (league.b, waits)
    said = [why(member.cluster, member.job(job), {}, 1000) for member, job in asked]
    assert all(map(str.__contains__, said, ("assigned to another", "pending on other clusters", "its origin cluster")))


def test_debug_job_promises_no_start_without_the_lock():
    league = League()
    job = league.a.submit(clusters="b")
    league.talk()
    before = explain(league.b.cluster, job, 1000)
    assert not before.starts_now and before.sentences[-1].startswith("Resources are available, but the job needs")
    assert league.b.schedule() == []
    league.talk()
    assert explain(league.b.cluster, job, 1000).sentences[-1] == "The next scheduling cycle will start the job."


def test_an_origin_that_is_away_holds_up_only_its_own_jobs():
    league = League()
    theirs = [league.a.submit() for _ in range(3)]
    league.talk()
    own = league.b.submit(clusters="b")
    assert league.b.schedule() == []
    league.wait(copies.LATE_S)
    assert league.b.schedule() == [own]
    assert {league.b.job(each).reason for each in theirs} == {Reason.FED_JOB_LOCK}
    league.b.end(own)
    league.talk()
    assert league.b.schedule() == theirs[:1]


def test_only_so_many_letters_wait_for_a_sibling_and_it_gets_the_other_jobs_later(monkeypatch):
    monkeypatch.setattr(post, "FULL", 2)
    league = League()
    jobs = [league.a.submit() for _ in range(5)]
    for _ in range(5):
        league.a.update(jobs[0], comment="again")
    assert len(league.a.cluster.letters) == 3
    league.talk()
    assert sorted(league.b.cluster.pending) == jobs and league.b.job(jobs[0]).script.comment == "again"


def test_a_hold_takes_the_copies_back_and_a_release_makes_new_ones():
    league = League()
    job = league.a.submit()
    league.talk()
    league.b.schedule()
    league.a.update(job, priority=0)
    assert league.start_on(league.b) == [] and not league.b.has(job)
    league.a.update(job, priority=UNLIMITED)
    assert league.start_on(league.b) == [job]


def test_a_copy_does_not_start_as_the_job_was_before_it_was_changed():
    league = League()
    job = league.a.submit(time_limit_min=30)
    league.talk()
    league.a.update(job, time_limit_min=5)
    league.b.schedule()
    league.carry(league.b, league.a)
    assert league.b.schedule() == []
    league.wait(copies.AGAIN_S)
    assert league.start_on(league.b) == [job] and league.b.job(job).time_limit_min == 5


def test_copies_come_and_go_with_the_clusters_that_a_job_names():
    league = League("abc")
    job = league.a.submit(clusters="a,b")
    assert code(league.a.update(job, clusters="x")) is Refusal.INVALID_CLUSTER_NAME
    assert league.a.update(job, clusters="c") == Done()
    league.talk()
    assert (league.a.schedule(), league.b.has(job), league.c.has(job)) == ([], False, True)
    assert league.a.update(job, clusters="all", cluster_features="b") == Done()
    league.talk()
    assert (league.b.has(job), league.c.has(job)) == (True, False)


def test_what_is_changed_while_the_lock_is_out_counts_once_it_is_back():
    league = League("abc")
    job = lent(league)
    assert league.a.update(job, clusters="a,c") == league.a.kill(job, sibling="c") == Done()
    league.wait(copies.UNUSED_S)
    league.talk()
    assert (league.b.has(job), league.c.has(job), league.a.schedule()) == (False, False, [job])


def test_a_user_takes_his_job_from_one_sibling():
    league = League("abc")
    job = league.a.submit()
    assert code(league.a.kill(job, BOB, sibling="b")) is Refusal.ACCESS_DENIED
    assert code(league.a.kill(job, sibling="x")) is Refusal.INVALID_CLUSTER_NAME
    league.a.kill(job, sibling="b")
    league.talk()
    assert [each.has(job) for each in league.members.values()] == [True, False, True]


def test_a_job_that_runs_elsewhere_is_changed_no_more_than_one_that_runs_here():
    league = League()
    job = away(league, time_limit_min=10)
    assert code(league.a.update(job, time_limit_min=20)) is Refusal.ACCESS_DENIED
    assert code(league.a.update(job, min_cpus=1)) is Refusal.JOB_NOT_PENDING
    assert code(league.a.update(job, BOB, comment="mine")) is Refusal.USER_ID_MISSING
    assert code(league.b.update(job, comment="here")) is code(league.b.requeue(job)) is Refusal.NOT_SUPPORTED
    league.a.update(job, ROOT, time_limit_min=20)
    league.talk()
    assert league.b.job(job).time_limit_min == 20


def test_a_signal_reaches_the_cluster_that_runs_the_job():
    league = League()
    job = away(league)
    assert code(league.a.kill(job, BOB, signal=10)) is Refusal.ACCESS_DENIED
    league.a.kill(job, signal=10, batch_only=True)
    league.carry(league.a, league.b)
    assert SignalJob(job, ("n1",), 10, batch_only=True) in league.b.effects


def test_a_cancelled_job_ends_at_its_origin_once_nothing_is_left_of_it():
    league = League()
    job = away(league)
    league.a.do(c.KillJobs(ALICE, (Target(job),), now_s=1000))
    league.talk()
    assert (league.a.state(job), league.b.state(job)) == (JobState.PENDING, JobState.CANCELLED)
    league.b.clean(job)
    league.talk()
    assert league.a.state(job) is JobState.CANCELLED


def test_a_job_that_is_cancelled_while_its_lock_comes_back_stays_cancelled():
    league = League()
    job = lent(league)
    league.wait(copies.UNUSED_S)
    league.a.kill(job)
    league.carry(league.b, league.a)
    assert league.a.state(job) is JobState.CANCELLED


def test_a_copy_that_is_cancelled_while_the_origin_is_away_ends_the_job_everywhere_later():
    league = League("abc")
    job = league.a.submit()
    league.talk()
    league.b.kill(job)
    league.talk()
    assert league.a.state(job) is JobState.CANCELLED and not league.c.has(job)


def test_a_requeued_job_is_offered_anew_once_its_run_is_over():
    league = League("abc")
    job = away(league)
    assert league.a.requeue(job) == Done()
    assert league.start_on(league.c) == league.a.schedule() == []
    league.b.clean(job)
    assert league.start_on(league.c) == [job] and league.c.job(job).restarts == 1


def test_the_origin_requeues_a_job_for_the_exit_code_that_it_has_had_elsewhere():
    league = League()
    league.a.cluster = league.a.cluster.with_(settings=league.a.cluster.settings.with_(requeue_exit_hold=(7,)))
    job = away(league)
    league.b.end(job, 7 << 8)
    league.talk()
    assert (league.a.job(job).flags, league.a.job(job).priority) == (JobFlag.SPECIAL_EXIT, 0)


def test_nobody_but_its_origin_has_a_say_about_a_copy_and_nobody_but_the_holder_about_a_run():
    league = League("abc")
    job = away(league)
    ended, unlock = c.hearing(3, [(0, copies.Ended(job))], 1000), c.hearing(3, [(0, copies.Unlock(job))], 1000)
    for member in (league.a, league.b):
        before = member.job(job)
        member.do(ended), member.do(unlock)
        assert member.job(job) == before
    assert code(league.a.do(ended.with_(sibling=9))) is Refusal.INVALID_CLUSTER_NAME


@pytest.mark.parametrize("state", [DRAIN, INACTIVE])
def test_a_job_that_is_freed_while_its_origin_takes_no_new_ones_can_still_run_there(state):
    league = League()
    league.b.do(c.DeletePartition(ROOT, "long", now_s=1000))
    first = league.a.start(partition="long")
    second = league.a.submit(partition="long", dependency=f"afterok:{first}")
    league.states["a"] = state
    league.announce()
    league.a.end(first)
    league.talk()
    if state == INACTIVE:
        assert league.a.schedule() == []
        league.states["a"] = ACTIVE
        league.announce()
    assert league.a.schedule() == [second]


def test_a_job_does_not_end_before_its_start_on_a_sibling_whose_clock_is_ahead():
    league = League()
    job = away(league)
    start_s = league.a.job(job).start_s
    league.a.do(c.hearing(2, [(0, copies.Ended(job, JobState.COMPLETED, 0, start_s))], start_s - 200))
    assert (league.a.job(job).state, league.a.job(job).end_s) == (JobState.COMPLETED, start_s)

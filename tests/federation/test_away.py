"""Siblings that do not tell, tell twice, forget, or leave: as a slurmctld may, whose letters have no numbers."""

import pytest
from msgspec.structs import replace

from flurm.core import commands as c
from flurm.core.federation.syncing import MARGIN_S
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.record import UNLIMITED
from flurm.core.restoring import restored
from flurm.sched.why import why
from protocol.siblings import pack_item, unpack_item
from tests.core.world import ROOT, code
from tests.federation.league import League, Member
from tests.federation.test_jobs import away, lent


def wiped(league: League, name: str) -> Member:
    """That cluster, begun anew some time later."""
    league.members[name] = member = Member(name, league.members[name].number)
    setattr(league, name, member)
    league.announce(member)
    league.wait(MARGIN_S + 1)
    return member


def test_an_end_that_was_not_told_is_found_in_the_list():
    league = League(numbered=False)
    job = away(league)
    league.b.end(job)
    league.lose(league.b, league.a)
    league.sync(league.b, league.a)
    assert league.a.state(job) is JobState.COMPLETED


def test_a_copy_that_was_not_taken_back_goes_with_the_list():
    league = League(numbered=False)
    job = league.a.submit()
    league.talk()
    league.a.schedule()
    league.lose(league.a, league.b)
    league.wait(MARGIN_S + 1)
    league.sync(league.a, league.b)
    assert not league.b.has(job)


@pytest.mark.parametrize("is_held", [False, True])
def test_an_origin_out_of_a_backup_starts_nothing_that_a_sibling_has_started_since(is_held):
    league = League("abc")
    runs, waits = league.a.submit(hold=is_held), league.a.submit(nice=10)
    league.talk()
    backup = league.a.cluster
    league.a.update(runs, priority=UNLIMITED)
    assert league.start_on(league.b) == [runs]
    league.a.cluster = restored(backup)
    league.a.register("n1")
    league.wait(MARGIN_S + 1)
    league.sync(league.a, league.b)
    assert league.a.schedule() == league.start_on(league.c) == []
    assert "restored from a backup" in why(league.a.cluster, league.a.job(waits), {}, league.a.now_s)
    for sibling in (league.c, league.b):
        league.sync(sibling, league.a)
    assert league.a.schedule() == [waits]
    league.b.end(runs)
    league.talk()
    assert league.a.state(runs) is JobState.COMPLETED


def test_a_sibling_that_has_lost_its_state_gets_new_copies_but_what_it_ran_is_not_run_again():
    league = League()
    ran, waits = away(league), league.a.submit(clusters="b")
    league.talk()
    league.sync(wiped(league, "b"), league.a)
    assert league.a.state(ran) is JobState.CANCELLED
    assert league.start_on(league.b) == [waits]


def test_what_its_origin_knows_no_more_is_cancelled():
    league = League()
    job = away(league)
    league.sync(wiped(league, "a"), league.b)
    assert league.b.state(job) is JobState.CANCELLED


def test_an_offer_that_comes_again_after_the_run_makes_no_new_copy():
    league = League(numbered=False)
    job = league.a.submit()
    offer = league.write(league.a, league.b)
    league.start_on(league.b)
    league.b.end(job)
    league.deliver(offer, league.a, league.b)
    assert league.b.state(job) is JobState.COMPLETED


def test_an_end_that_comes_again_after_a_requeue_does_not_end_the_job():
    league = League(numbered=False)
    job = away(league)
    league.wait(5)
    league.a.requeue(job)
    league.talk()
    league.b.clean(job)
    end = league.write(league.b, league.a)
    league.talk()
    league.deliver(end, league.b, league.a)
    assert league.a.schedule() == [job]


def test_a_slurmctld_is_not_told_of_third_clusters_with_which_it_could_start_a_job_without_the_origin():
    league = League("abc")
    league.sync(league.c, league.a)
    league.a.submit()
    told = [league.write(league.a, to).items[0][2] for to in (league.b, league.c)]
    assert [unpack_item(each, league.version).body.fed_siblings for each in told] == [0b011, 0b111]


def test_when_a_sibling_leaves_what_runs_goes_on_and_what_waits_stays_with_its_origin():
    league = League()
    runs, waits, needs_it = away(league), league.a.submit(), league.a.submit(clusters="b")
    league.talk()
    del league.states["b"]
    league.announce()
    assert (league.b.cluster.federation, sorted(league.b.cluster.jobs)) == (None, [runs])
    assert league.a.state(runs) is league.a.state(needs_it) is JobState.CANCELLED
    assert code(league.a.requeue(runs)) is Refusal.DISABLED
    assert league.a.schedule() == [waits]
    league.b.end(runs)
    assert league.b.submit() == 1 and not league.b.cluster.letters


def test_an_origin_that_leaves_keeps_its_jobs_but_one_whose_lock_is_out():
    league = League()
    locked, waits = lent(league), league.a.submit()
    del league.states["a"]
    league.announce(league.a)
    assert league.a.schedule() == [waits] and league.a.state(locked) is JobState.CANCELLED
    assert league.a.do(c.TendFederation(now_s=1000)) and league.a.job(waits).tie is None


def test_a_job_that_a_slurmctld_offers_anew_asks_for_no_more_than_it_did():
    league = League(numbered=False)
    job = league.a.submit(user=ROOT, exclusive=0, requeue=False)
    item = unpack_item(league.write(league.a, league.b).items[0][2], league.version)
    zeros = ("num_tasks", "time_min", "site_factor", "ntasks_per_node", "plane_size", "task_dist", "cpu_freq_min")
    filled = dict.fromkeys(zeros, 0) | {"ntasks_per_core": 0xFFFF, "priority": 17, "fed_siblings_viable": 3}
    item.body.data = replace(item.body.data, **filled)
    league.hear(pack_item(item, league.version), league.a, league.b)
    anew = league.b.job(job)
    league.talk()
    assert (anew.spec, anew.has_fixed_priority) == (league.b.job(job).spec, False)
    assert (anew.spec.exclusive, anew.spec.requeue) == (0, False)

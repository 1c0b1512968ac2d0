"""What a pass keeps for the next saves time, and decides nothing."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from immutables import Map

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done
from flurm.core.jobs.targets import Target
from flurm.core.records import changes
from flurm.core.records.changes import changed_jobs
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.sched import likeness, stretches
from flurm.sched import queue as queues
from flurm.sched.plan import Pass, Plan, plan
from flurm.sched.policies import Backfill
from flurm.sched.queue import Queue, queue_order
from flurm.sched.screening import Screen
from tests.scheduling.chance import Story
from tests.scheduling.site import ALICE, BOB, Site, spec_of
from tests.scheduling.test_properties import seeded
from tests.thorough import THOROUGH


def update(site, command, name, **changes):
    assert site.do(command(0, name, changes=changes, now_s=site.now_s)) == Done()


EVENTS = {
    "a job": lambda site, n: site.submit(n, 10 * n, ALICE),
    "a job of another": lambda site, n: site.submit(2 * n, 30, BOB, qos="thin"),
    "a job with a feature": lambda site, n: site.submit(n, 20, BOB, features="fast"),
    "a job with no limit": lambda site, n: site.submit(n, None, ALICE),
    "time": lambda site, n: site.wait(600 * n),
    "a limit": lambda site, n: site.limit("physics", max_jobs=n),
    "a limit of nodes": lambda site, n: site.limit("arts", max_tres_pj={4: n}),
    "a partition's time": lambda site, n: update(site, c.UpdatePartition, "debug", max_time_min=15 * n),
    "a partition's QOS": lambda site, n: update(site, c.UpdatePartition, "debug", deny_qos="thin" * (n % 2)),
    "a feature": lambda site, n: update(site, c.UpdateNode, f"n{n}", features=("fast",)),
    "a reservation": lambda site, n: site.reserve(f"r{n}", in_s=300 * n, minutes=10, nodes=f"n{n}"),
}


@seeded
@given(st.lists(st.tuples(st.sampled_from(sorted(EVENTS)), st.integers(1, 3)), min_size=10, max_size=30))
def test_a_pass_that_remembers_decides_as_one_from_nothing(events):
    site, passes = Site("AccountingStorageEnforce=limits", "NodeName=n4 Features=fast", nodes=3), []
    site.qos("thin", usage_thres=0.4)
    for name, n in events:
        EVENTS[name](site, n)
        passes.append((site.cluster, site.now_s, plan(site.cluster, queue_order(site.cluster, site.now_s), site.now_s)))
    for cluster, now_s, decided in passes:
        stranger = snapshot.load(snapshot.dump(cluster))
        likeness.likenesses(waiting=0)
        assert plan(stranger, queue_order(stranger, now_s), now_s) == decided


@pytest.mark.parametrize("seed", range(40 if THOROUGH else 1))
def test_whatever_happens_the_kept_order_and_plan_are_those_of_a_newcomer(seed, monkeypatch):
    monkeypatch.setattr(stretches, "LENGTH", (2, 1, 4, 256)[seed % 4])
    monkeypatch.setattr(queues, "_ONE_BY_ONE", (0, 100, 2)[seed % 3])
    story = Story(seed)
    site, policy, queue = story.site, story.policy(), Queue(story.site.cluster, story.site.now_s)
    for _ in range(200):
        for _ in range(story.draw.choice((0, 1, 1, 1, 3))):
            story.happen()
        cluster, now_s = site.cluster, site.now_s
        queue = queue.following(cluster, now_s)
        assert queue.order == queue_order(cluster, now_s)
        decided, anew = (each.decide(cluster, queue.order, now_s) for each in (policy, story.policy()))
        assert decided == anew and [*decided.verdicts] == [*anew.verdicts]
        if story.draw.random() < 0.8:
            site.do(decided.command(cluster, now_s))


def test_jobs_that_ran_before_count_for_a_qos_that_their_partition_is_given():
    site = Site("AccountingStorageEnforce=limits", nodes=3)
    site.qos("few", grp_jobs=2)
    site.limit("physics", max_jobs=2)
    last = [site.run() for _ in range(3)][-1]
    assert site.reason(last) == "AssocMaxJobsLimit"
    update(site, c.UpdatePartition, "debug", qos="few")
    site.wait()
    assert site.reason(last) == "QOSGrpJobsLimit"


def test_a_heterogeneous_job_starts_when_its_last_part_joins_the_order():
    site, policy = Site(), Backfill()
    site.do(c.SubmitJob(spec_of(), followers=(c.SubmitJob(spec_of(), now_s=site.now_s),), now_s=site.now_s))
    order = queue_order(site.cluster, site.now_s)
    assert not policy.decide(site.cluster, order[:1], site.now_s).starts
    assert len(policy.decide(site.cluster, order, site.now_s).starts) == 2


def counted(monkeypatch, owner, name):
    calls, works = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *what, **more: calls.append(what) or works(*what, **more))
    return calls


def test_a_pass_looks_at_what_has_changed_and_not_at_the_queue(monkeypatch):
    site, policy = Site("AccountingStorageEnforce=limits"), Backfill()
    site.limit("arts", max_jobs=1)
    his, hers = [site.submit(user=BOB) for _ in range(10)], [site.submit() for _ in range(100)]

    def cycle():
        for each in (passes, limits, tries):
            each.clear()
        decided = policy.decide(site.cluster, queue_order(site.cluster, site.now_s), site.now_s)
        site.do(decided.command(site.cluster, site.now_s))
        return len(passes), len(limits), len(tries)

    passes, limits = counted(monkeypatch, Pass, "__init__"), counted(monkeypatch, Screen, "bar")
    tries = counted(monkeypatch, Pass, "_find_a_place")
    cycle(), cycle()
    site.submit(), site.submit(requested_priority=0)
    assert cycle() == (0, 0, 0)
    site.do(c.BatchEnded(hers[0], site.job(hers[0]).batch_host, 0, now_s=site.now_s))
    assert cycle() == (1, 0, 3) and site.states(hers[3], his[1]) == "RUNNING PENDING"
    site.do(c.BatchEnded(his[0], site.job(his[0]).batch_host, 0, now_s=site.now_s))
    assert cycle() == (1, 2, 3) and site.states(his[1]) == "RUNNING"


@pytest.mark.parametrize("are_told", [True, False])
def test_a_pass_glances_at_no_more_jobs_of_a_long_queue_than_of_a_short_one(are_told, monkeypatch):
    monkeypatch.setattr(stretches, "LENGTH", 8)
    glances = counted(monkeypatch, Pass, "_glance")

    def most_glances(waiting):
        site, policy, counts = Site(), Backfill(), []
        ids = [site.submit(user=(ALICE, BOB)[n % 2]) for n in range(waiting)]
        for turn in range(12):
            glances.clear()
            decided = policy.decide(site.cluster, queue_order(site.cluster, site.now_s), site.now_s)
            counts.append(len(glances))
            assert len(decided.verdicts) + len(decided.starts) == len(site.cluster.pending)
            site.do((decided if are_told else Plan(decided.starts)).command(site.cluster, site.now_s))
            site.do(c.BatchEnded(ids[turn], site.job(ids[turn]).batch_host, 0, now_s=site.now_s))
            site.do(c.KillJob(0, Target(ids[30 + 5 * turn]), now_s=site.now_s))
            site.submit()
        return max(counts[2:])

    assert most_glances(480) == most_glances(120) < 60


@pytest.mark.parametrize(
    ("depth", "parameter"), [(0, "bf_window=9"), (1, "bf_max_job_test=1"), (1, "bf_max_job_part=1"), (1, "")]
)
def test_nor_is_each_job_tried_where_nobody_may_overtake_or_all_nodes_are_down(depth, parameter, monkeypatch):
    site = Site(f"SchedulerParameters={parameter}" * bool(parameter))
    for name in () if parameter else site.cluster.node_order:
        site.do(c.UpdateNode(0, name, state="down", reason="so", now_s=site.now_s))
    for n in range(60):
        site.submit(4, 10 + n % 3)
    tries = counted(monkeypatch, Pass, "_find_a_place")
    decided = plan(site.cluster, queue_order(site.cluster, site.now_s), site.now_s, depth=depth)
    assert len(decided.verdicts) > 40 and len(tries) <= len(decided.starts) + 4


def test_a_policy_may_hand_over_any_order_even_with_jobs_twice_or_that_do_not_wait(monkeypatch):
    monkeypatch.setattr(stretches, "LENGTH", 4)
    draw, site, policy = Random(1), Site(), Backfill()
    order = [site.submit(draw.choice((1, 4)), begin_s=site.now_s + 40 * (n % 20 == 9)) for n in range(60)]
    for _ in range(80):
        first, to = draw.randrange(len(order)), draw.randrange(len(order))
        some = order[first : first + draw.randrange(8)]
        if draw.random() < 0.7:
            del order[first : first + len(some)]
        order[to:to] = some
        site.now_s += draw.choice((0, 1, 2))
        decided, anew = (
            policy.decide(site.cluster, order, site.now_s),
            plan(site.cluster, dict.fromkeys(order), site.now_s),
        )
        assert decided == anew and [*decided.verdicts] == [*anew.verdicts]
        site.do(decided.command(site.cluster, site.now_s))


def test_jobs_that_come_and_go_in_a_row_take_no_search_of_the_queue_each(monkeypatch):
    monkeypatch.setattr(queues, "_ONE_BY_ONE", 10)
    site, searches = Site(), counted(monkeypatch, queues, "bisect_left")
    ids = [site.submit() for _ in range(60)]
    queue = Queue(site.cluster, site.now_s)
    for job_id in ids[5:25]:
        site.do(c.KillJob(0, Target(job_id), now_s=site.now_s))
        ids.append(site.submit())
    assert queue.following(site.cluster, site.now_s).order == (*ids[:5], *ids[25:])
    assert len(searches) == 2


def test_the_jobs_that_have_changed_are_found_in_tables_of_any_size():
    draw, after = Random(1), Cluster()
    for count in (1, 3, 40, 2000, 1, 5, 300, 0, 4000, 2):
        before, ids = after, sorted(draw.sample(range(1, 5000), count))
        jobs = before.jobs.mutate()
        for job_id in ids:
            if jobs.pop(job_id, None) is None or draw.random() < 0.3:
                jobs[job_id] = Job(job_id, spec_of())
        after = before.with_(jobs=jobs.finish())
        assert changed_jobs(before, after) == changed_jobs(after, before) == ids


def test_changes_are_looked_for_once_and_in_few_branches(monkeypatch):
    spec, looks = spec_of(), counted(monkeypatch, changes, "get_referents")
    before = Cluster(jobs=Map({job_id: Job(job_id, spec) for job_id in range(20_000)}))
    after = before.with_(jobs=before.jobs.set(7, Job(7, spec)).set(20_000, Job(20_000, spec)).delete(1234))
    assert changed_jobs(before, after) == [7, 1234, 20_000]
    assert 0 < sum(map(len, looks)) < 40
    looks.clear()
    assert (changed_jobs(before, after), looks) == ([7, 1234, 20_000], [])


def test_specs_are_let_go_when_their_jobs_have_left_the_queue():
    known = likeness.likenesses(waiting=0)
    assert len({known[spec_of(cpus)].asking for cpus in range(1, 11)}) == 10
    assert len(likeness.likenesses(waiting=5)) == 10
    assert len(likeness.likenesses(waiting=4)) == 0

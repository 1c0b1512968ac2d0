"""Random workloads under random terms, on virtual time. What must hold is counted here anew, from the jobs alone."""

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.records.bits import bits_of
from flurm.core.records.enums import JobState
from flurm.core.records.registry import CPU, NODE
from flurm.sched.forecast import Forecast, will_run
from flurm.sched.replay import Arrival
from tests.resources.gpu_site import GpuSite
from tests.scheduling.chance import LIMITS, PLACES, WISHES
from tests.scheduling.site import ALICE, BEGIN_S, BOB, Site, spec_of
from tests.thorough import THOROUGH, thorough_only

seeded = settings(max_examples=200 if THOROUGH else 6, derandomize=True, deadline=None, database=None)
SIZE = {"nodes": 3, "cpus": 4}


@st.composite
def arrivals(draw, partitions=("debug",), to_the_limit=False):
    minutes = draw(st.integers(1, 20))
    spec = spec_of(
        draw(st.integers(1, 8)), minutes, draw(st.sampled_from([ALICE, BOB])), draw(st.sampled_from(partitions)),
        memory_per_cpu_mib=draw(st.sampled_from([10, 250])), exclusive=draw(st.sampled_from([None, None, None, 0])),
    )  # fmt: skip
    run_s = 60 * minutes if to_the_limit else draw(st.integers(1, 60 * minutes))
    return Arrival(BEGIN_S + 60 * draw(st.integers(0, 20)), run_s, spec)


def holding(site):
    return [site.job(each) for each in site.cluster.active]


def check_nodes(site):
    cores, memory_mib = Counter(), Counter()
    for job, share in ((each, its) for each in holding(site) for its in each.allocation.shares):
        memory_mib[share.node] += share.held.memory_mib
        if job.state is JobState.RUNNING:
            cores.update({(share.node, core): 1 if job.allocation.shared_in else 2 for core in bits_of(share.cores)})
    assert max(cores.values(), default=0) <= 2
    for node in site.cluster.nodes.values():
        assert node.used.memory_mib == memory_mib[node.index] <= node.real_memory_mib
        assert node.used.cpus == node.used_cores.bit_count() >= sum(1 for index, _ in cores if index == node.index)


@seeded
@given(
    st.lists(arrivals(("debug", "low", "shared", "high", "top")), min_size=5, max_size=25),
    st.sampled_from(["CANCEL", "REQUEUE", "SUSPEND,GANG"]), st.sampled_from(["OFF", "REQUEUE", "SUSPEND"]),
    st.integers(0, 2), st.integers(1, 4), st.integers(0, 30), st.randoms(use_true_random=False),
)  # fmt: skip
def test_nothing_is_given_twice_no_limit_is_broken_and_all_have_their_turn(
    jobs, mode, low, depth, most, at_min, chance
):
    site = Site(
        "PreemptType=preempt/partition_prio", f"PreemptMode={mode}", "AccountingStorageEnforce=limits",
        f"PartitionName=low Nodes=ALL PreemptMode={low} GraceTime=45", "PartitionName=high Nodes=ALL PriorityTier=2",
        "PartitionName=top Nodes=ALL PriorityTier=3", "PartitionName=shared Nodes=ALL OverSubscribe=FORCE:2",
        f"SchedulerParameters=bf_job_part_count_reserve={depth}", "PriorityWeightFairShare=100",
        "SchedulerTimeSlice=120", **SIZE,
    )  # fmt: skip
    site.limit("physics", grp_tres={CPU: 8}, max_jobs=most)
    site.limit("arts", grp_tres={NODE: 2})
    site.reserve(in_s=60 * at_min, minutes=10, nodes="n3")
    reserved = site.cluster.reservations["r"]
    for _ in site.moments(jobs, BEGIN_S + 10**6):
        check_nodes(site)
        hers, his = ([job for job in holding(site) if job.spec.user_id == user] for user in (ALICE, BOB))
        assert len(hers) <= most and sum(job.allocation.held.cpus for job in hers) <= 8
        assert len({name for job in his for name in job.node_names}) <= 2
        assert all(site.job(start.job_id).start_s == site.now_s for start in site.plan.starts), "the plan was sound"
        if any(not job.pause.turn and "n3" in job.node_names for job in holding(site)):
            assert not reserved.meets(site.now_s, site.now_s + 1)
        if site.cluster.active and chance.random() > 0.9:
            again = snapshot.load(snapshot.dump(site.cluster))
            assert again == site.cluster
            site.cancel(chance.choice(sorted(site.cluster.active)))
    assert not (site.cluster.pending or site.cluster.active or site.cluster.submitted or site.refused)
    assert len({(run.id, run.restarts) for run in site.runs}) == len(site.runs)


@seeded
@given(st.lists(arrivals(), min_size=5, max_size=25))
def test_the_first_job_that_no_limit_keeps_back_does_not_wait_while_it_fits(jobs):
    site = Site("AccountingStorageEnforce=limits", **SIZE)
    site.limit("physics", max_jobs=1)
    for _ in site.moments(jobs):
        she_runs = any(job.spec.user_id == ALICE for job in holding(site))
        free = [job for job in map(site.job, sorted(site.cluster.pending)) if job.spec.user_id == BOB or not she_runs]
        for job in free[:1]:
            nodes = [node for node in site.cluster.nodes.values() if job.spec.exclusive is None or not node.jobs]
            if all(verdict.excess for verdict in map(site.plan.verdicts.get, range(job.id)) if verdict):
                assert job.spec.cpus > sum(node.cpus - node.used.cpus for node in nodes)


@seeded
@given(st.lists(arrivals(to_the_limit=True), min_size=5, max_size=20), st.sampled_from([1, 0]), st.integers(0, 40))
def test_a_promise_is_kept_when_jobs_run_to_their_limits(jobs, depth, at_min):
    site, promised_s = Site(f"SchedulerParameters=bf_job_part_count_reserve={depth}", **SIZE), {}
    site.reserve(in_s=60 * at_min, minutes=10, nodes="n3")
    for _ in site.moments(jobs):
        promised_s = {job: each.start_s for job, each in site.plan.verdicts.items() if each.start_s} | promised_s
    assert {job: site.job(job).start_s - s for job, s in promised_s.items() if site.job(job).start_s > s} == {}


@seeded
@given(
    st.lists(arrivals(("debug", "high", "top", "own")), min_size=5, max_size=15), st.sampled_from(["CANCEL", "SUSPEND"])
)
def test_a_job_that_waits_alone_starts_no_later_than_it_was_told_before_and_after_its_submission(jobs, mode):
    site = Site(
        "PreemptType=preempt/partition_prio", f"PreemptMode={mode}", "PartitionName=high Nodes=n[1-2] PriorityTier=2",
        "PartitionName=top Nodes=n1 PriorityTier=3", "PartitionName=own Nodes=n[2-3] ExclusiveUser=YES", **SIZE,
    )  # fmt: skip
    for each in jobs:
        tested = will_run(site.cluster, each.spec, site.now_s)
        if isinstance(tested, Forecast):
            job = site.do(c.SubmitJob(each.spec, now_s=site.now_s)).job_id
            site.wait()
            promised_s = site.plan.verdicts[job].start_s if site.job(job).is_pending else site.now_s
            site.wait(min(promised_s, tested.start_s) - site.now_s)
            assert not site.job(job).is_pending


@pytest.mark.parametrize("limit", [each for each in LIMITS if "grp_tres_mins" not in each], ids=str)
@settings(seeded, max_examples=25 if THOROUGH else 2)
@given(st.randoms(use_true_random=True))
def test_a_job_that_is_left_waiting_on_an_idle_cluster_is_told_that_it_cannot_start(limit, chance):
    site = GpuSite("AccountingStorageEnforce=limits", *PLACES)
    site.qos("thin"), site.qos("urgent"), site.limit("physics", **limit)
    wishes = [each for each in WISHES if "requested_priority" not in each]
    for _ in range(15):
        site.run(chance.choice((1, 4, 8)), chance.choice((10, 30)), **chance.choice(wishes) | chance.choice(wishes))
    site.wait(10 * 3600)
    assert not site.cluster.active
    assert [said for said in map(site.why, site.cluster.pending) if "cannot start as requested" not in said] == []


@pytest.mark.parametrize(
    "flags", ["FAIR_TREE", *(pytest.param(each, marks=thorough_only) for each in ("NO_FAIR_TREE", "DEPTH_OBLIVIOUS"))]
)
@settings(seeded, max_examples=10 if THOROUGH else 2)
@given(st.integers(1, 5), st.integers(1, 5), st.randoms(use_true_random=True))
def test_who_always_has_work_gets_his_share(flags, hers, his, chance):
    site = Site("PriorityWeightFairShare=100000", f"PriorityFlags={flags}", "PriorityDecayHalfLife=1-0")
    site.limit("physics", shares_raw=hers)
    site.limit("arts", shares_raw=his)
    for _ in range(150):
        for user in (ALICE, BOB):
            while sum(site.job(each).spec.user_id == user for each in site.cluster.pending) < 5:
                site.submit(1, chance.randint(10, 30), user)
        site.wait(600)
    had = [sum(run.end_s - run.start_s for run in site.runs if run.spec.user_id == user) for user in (ALICE, BOB)]
    assert had[0] / sum(had) == pytest.approx(hers / (hers + his), abs=0.03)

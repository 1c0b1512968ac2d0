"""Property tests that run random workloads under random configurations in virtual time.

The invariants are recomputed from the job records, independently of the scheduler's bookkeeping.
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.records.registry import CPU, NODE
from flurm.sched.diagnostics.will_run import Forecast, will_run
from tests.support.resources.gpu_site import GpuSite
from tests.support.scheduling.properties import active_jobs, arrivals, assert_node_usage, deterministic_settings
from tests.support.scheduling.random_workload import CLUSTER_LINES, JOB_OPTIONS, LIMITS
from tests.support.scheduling.site import ALICE, BEGIN_S, BOB, SchedulingSite
from tests.thorough import THOROUGH, thorough_only

SIZE = {"nodes": 3, "cpus": 4}


@deterministic_settings
@given(
    st.lists(arrivals(("debug", "low", "shared", "high", "top")), min_size=5, max_size=25),
    st.sampled_from(["CANCEL", "REQUEUE", "SUSPEND,GANG"]), st.sampled_from(["OFF", "REQUEUE", "SUSPEND"]),
    st.integers(0, 2), st.integers(1, 4), st.integers(0, 30), st.randoms(use_true_random=False),
)  # fmt: skip
def test_no_double_allocation_limit_violation_or_starvation(jobs, mode, low_mode, depth, max_jobs, at_min, rng):
    site = SchedulingSite(
        "PreemptType=preempt/partition_prio", f"PreemptMode={mode}", "AccountingStorageEnforce=limits",
        f"PartitionName=low Nodes=ALL PreemptMode={low_mode} GraceTime=45",
        "PartitionName=high Nodes=ALL PriorityTier=2",
        "PartitionName=top Nodes=ALL PriorityTier=3", "PartitionName=shared Nodes=ALL OverSubscribe=FORCE:2",
        f"SchedulerParameters=bf_job_part_count_reserve={depth}", "PriorityWeightFairShare=100",
        "SchedulerTimeSlice=120", **SIZE,
    )  # fmt: skip
    site.set_limits("physics", grp_tres={CPU: 8}, max_jobs=max_jobs)
    site.set_limits("arts", grp_tres={NODE: 2})
    site.reserve(in_s=60 * at_min, minutes=10, nodes="n3")
    reserved = site.cluster.reservations["r"]
    for _ in site.iter_event_times(jobs, BEGIN_S + 10**6):
        assert_node_usage(site)
        alices_jobs, bobs_jobs = (
            [job for job in active_jobs(site) if job.spec.user_id == user] for user in (ALICE, BOB)
        )
        assert len(alices_jobs) <= max_jobs and sum(job.allocation.held.cpus for job in alices_jobs) <= 8
        assert len({name for job in bobs_jobs for name in job.node_names}) <= 2
        assert all(site.job(start.job_id).start_s == site.now_s for start in site.plan.starts), (
            "every planned job must start"
        )
        if any(not job.suspension.sequence and "n3" in job.node_names for job in active_jobs(site)):
            assert not reserved.overlaps(site.now_s, site.now_s + 1)
        if site.cluster.active and rng.random() > 0.9:
            restored = snapshot.load(snapshot.dump(site.cluster))
            assert restored == site.cluster
            site.cancel(rng.choice(sorted(site.cluster.active)))
    assert not (site.cluster.pending or site.cluster.active or site.cluster.submitted or site.rejected)
    assert len({(run.id, run.restarts) for run in site.runs}) == len(site.runs)


@deterministic_settings
@given(st.lists(arrivals(), min_size=5, max_size=25))
def test_first_eligible_job_does_not_pend_while_it_fits(jobs):
    site = SchedulingSite("AccountingStorageEnforce=limits", **SIZE)
    site.set_limits("physics", max_jobs=1)
    for _ in site.iter_event_times(jobs):
        alice_is_running = any(job.spec.user_id == ALICE for job in active_jobs(site))
        eligible = [
            job
            for job in map(site.job, sorted(site.cluster.pending))
            if job.spec.user_id == BOB or not alice_is_running
        ]
        for job in eligible[:1]:
            nodes = [node for node in site.cluster.nodes.values() if job.spec.exclusive is None or not node.jobs]
            if all(reason.violation for reason in map(site.plan.verdicts.get, range(job.id)) if reason):
                assert job.spec.cpus > sum(node.cpus - node.used.cpus for node in nodes)


@deterministic_settings
@given(st.lists(arrivals(runs_to_limit=True), min_size=5, max_size=20), st.sampled_from([1, 0]), st.integers(0, 40))
def test_backfill_start_times_hold_when_jobs_run_to_limit(jobs, depth, at_min):
    site, planned_s = SchedulingSite(f"SchedulerParameters=bf_job_part_count_reserve={depth}", **SIZE), {}
    site.reserve(in_s=60 * at_min, minutes=10, nodes="n3")
    for _ in site.iter_event_times(jobs):
        planned_s = {job: reason.start_s for job, reason in site.plan.verdicts.items() if reason.start_s} | planned_s
    assert {
        job: site.job(job).start_s - start_s for job, start_s in planned_s.items() if site.job(job).start_s > start_s
    } == {}


@deterministic_settings
@given(
    st.lists(arrivals(("debug", "high", "top", "own")), min_size=5, max_size=15), st.sampled_from(["CANCEL", "SUSPEND"])
)
def test_sole_pending_job_starts_by_its_forecast_time(jobs, mode):
    site = SchedulingSite(
        "PreemptType=preempt/partition_prio", f"PreemptMode={mode}", "PartitionName=high Nodes=n[1-2] PriorityTier=2",
        "PartitionName=top Nodes=n1 PriorityTier=3", "PartitionName=own Nodes=n[2-3] ExclusiveUser=YES", **SIZE,
    )  # fmt: skip
    for arrival in jobs:
        forecast = will_run(site.cluster, arrival.spec, site.now_s)
        if isinstance(forecast, Forecast):
            job = site.execute(c.SubmitJob(arrival.spec, now_s=site.now_s)).job_id
            site.wait()
            planned_s = site.plan.verdicts[job].start_s if site.job(job).is_pending else site.now_s
            site.wait(min(planned_s, forecast.start_s) - site.now_s)
            assert not site.job(job).is_pending


@thorough_only
@pytest.mark.parametrize("limit", [each for each in LIMITS if "grp_tres_mins" not in each], ids=str)
@settings(deterministic_settings, max_examples=25 if THOROUGH else 2)
@given(st.randoms(use_true_random=True))
def test_job_pending_on_idle_cluster_is_explained_as_unsatisfiable(limit, rng):
    site = GpuSite("AccountingStorageEnforce=limits", *CLUSTER_LINES)
    site.add_qos("thin"), site.add_qos("urgent"), site.set_limits("physics", **limit)
    choices = [options for options in JOB_OPTIONS if "requested_priority" not in options]
    for _ in range(15):
        site.run(rng.choice((1, 4, 8)), rng.choice((10, 30)), **rng.choice(choices) | rng.choice(choices))
    site.wait(10 * 3600)
    assert not site.cluster.active
    assert [
        explanation
        for explanation in map(site.explain, site.cluster.pending)
        if "cannot start as requested" not in explanation
    ] == []


@thorough_only
@pytest.mark.parametrize(
    "flags", ["FAIR_TREE", *(pytest.param(each, marks=thorough_only) for each in ("NO_FAIR_TREE", "DEPTH_OBLIVIOUS"))]
)
@settings(deterministic_settings, max_examples=10 if THOROUGH else 2)
@given(st.integers(1, 5), st.integers(1, 5), st.randoms(use_true_random=True))
def test_usage_converges_to_shares_under_constant_demand(flags, alice_shares, bob_shares, rng):
    site = SchedulingSite("PriorityWeightFairShare=100000", f"PriorityFlags={flags}", "PriorityDecayHalfLife=1-0")
    site.set_limits("physics", shares_raw=alice_shares)
    site.set_limits("arts", shares_raw=bob_shares)
    for _ in range(150):
        for user in (ALICE, BOB):
            while sum(site.job(job_id).spec.user_id == user for job_id in site.cluster.pending) < 5:
                site.submit(1, rng.randint(10, 30), user)
        site.wait(600)
    used_s = [sum(run.end_s - run.start_s for run in site.runs if run.spec.user_id == user) for user in (ALICE, BOB)]
    assert used_s[0] / sum(used_s) == pytest.approx(alice_shares / (alice_shares + bob_shares), abs=0.03)

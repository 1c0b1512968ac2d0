"""Property tests over mixes of GPUs, shards, cores, memory, steps and preemption.

The invariants are recomputed from the jobs' allocations.
"""

from collections import Counter

from hypothesis import example, given
from hypothesis import strategies as st

from flurm.core import snapshot
from flurm.core.records.enums import JobState
from flurm.core.records.gres import sum_grants
from flurm.core.select.gres_request import gres_requests_of
from flurm.core.select.request import DISABLE_BINDING, ENFORCE_BINDING
from flurm.sched.diagnostics.what_if import Arrival
from flurm.sched.policies import Backfill
from tests.support.resources.gpu_site import DETECTED, GpuSite
from tests.support.scheduling.properties import active_jobs, arrivals, assert_node_usage, deterministic_settings
from tests.support.scheduling.site import ALICE, BEGIN_S, make_spec
from tests.thorough import thorough_only

pytestmark = thorough_only

GRES_REQUESTS = [
    "gpu:1",
    "gpu:1",
    "gpu:2",
    "gpu:a:1",
    "gpu:b:2",
    "gpu:a:1,gres/gpu:b:1",
    "gpu:a:3,gres/gpu:b:2",
    "gpu:5",
    "shard:1",
    "shard:3",
    "scratch:40",
    "gpu,gres/scratch",
]
TRES_FIELDS = ["tres_per_job", "tres_per_node", "tres_per_socket", "tres_per_task"]
EXTRAS = [
    {}, {}, {"cpus_per_tres": "gres/gpu:2"}, {"mem_per_tres": "gres/gpu:300"}, {"bit_flags": ENFORCE_BINDING},
    {"bit_flags": DISABLE_BINDING}, {"min_nodes": 2}, {"num_tasks": None, "min_cpus": 1}, dict.fromkeys(TRES_FIELDS),
]  # fmt: skip


@st.composite
def gres_arrivals(draw, *partitions, **options):
    """Draw a job arrival with a random GRES request."""
    arrival = draw(arrivals(partitions, **options))
    requested = {draw(st.sampled_from(TRES_FIELDS)): f"gres/{draw(st.sampled_from(GRES_REQUESTS))}"} | draw(
        st.sampled_from(EXTRAS)
    )
    return arrival._replace(spec=arrival.spec.with_(**requested))


def count_by_device(grants):
    return sum((Counter({(grant.name, grant.index): grant.count}) for grant in grants), Counter())


def check_gres(site):
    """Assert that no device is overallocated, each job has its requested GRES and steps stay within their job."""
    for node in site.cluster.nodes.values():
        held = [g for job in active_jobs(site) for s in job.allocation.shares if s.node == node.index for g in s.gres]
        assert count_by_device(held) <= count_by_device(DETECTED) and sum_grants(held) == node.used_gres
        assert not any(
            ("shard", index) in count_by_device(held) for name, index in count_by_device(held) if name == "gpu"
        )
    for job in active_jobs(site):
        for request in gres_requests_of(job.spec):
            counts = [
                sum(grant.count for grant in share.gres if request.matches(grant)) for share in job.allocation.shares
            ]
            expected = request.total(len(counts), max(job.spec.num_tasks or 1, len(counts)))
            if request.per_socket and job.spec.exclusive != 0:
                sockets = sum(bool(share.cores & socket) for share in job.allocation.shares for socket in (0x0F, 0xF0))
                expected = request.per_socket * sockets
            assert min(counts) >= request.min_per_node(1) and (
                sum(counts) == expected or (job.spec.exclusive == 0 and sum(counts) > expected)
            )
    for job_id, steps in site.cluster.steps.items():
        for job_share in site.job(job_id).allocation.shares:
            step_shares = (
                s for step in steps.running for s in step.shares if s.node == site.cluster.node_order[job_share.node]
            )
            assert count_by_device(grant for share in step_shares for grant in share.gres) <= count_by_device(
                job_share.gres
            )


@deterministic_settings
@given(
    st.lists(gres_arrivals("debug", "shared", "high"), min_size=8, max_size=25),
    st.sampled_from(["CANCEL", "REQUEUE", "SUSPEND,GANG"]), st.integers(0, 2), st.randoms(use_true_random=True),
)  # fmt: skip
def test_gres_is_never_overallocated_and_requests_are_met(jobs, mode, depth, rng):
    site = GpuSite(
        "PreemptType=preempt/partition_prio", f"PreemptMode={mode}", "AccountingStorageEnforce=limits",
        "PartitionName=high Nodes=ALL PriorityTier=2", "PartitionName=shared Nodes=ALL OverSubscribe=FORCE:2",
        f"SchedulerParameters=bf_job_part_count_reserve={depth}", "SchedulerTimeSlice=120",
    )  # fmt: skip
    site.set_limits("physics", grp_tres={site.gpu: 6})
    for _ in site.iter_event_times(jobs, BEGIN_S + 40_000):
        for job in (item for item in active_jobs(site) if item.state is JobState.RUNNING):
            requested = {rng.choice([*TRES_FIELDS, "name"]): f"gres/{rng.choice(GRES_REQUESTS)}"}
            site.create_step(job.id, immediate=True, max_nodes=2, num_tasks=rng.randint(1, 2), **requested)
        assert_node_usage(site)
        check_gres(site)
        assert (
            sum(g.name == "gpu" for j in active_jobs(site) if j.spec.user_id == ALICE for g in j.allocation.gres) <= 6
        )
        assert all(site.job(start.job_id).start_s == site.now_s for start in site.plan.starts), (
            "every planned job must start"
        )
        if site.plan.starts and rng.random() > 0.8:
            restored = snapshot.load(snapshot.dump(site.cluster))
            assert (restored.jobs, restored.nodes, restored.steps) == (
                site.cluster.jobs,
                site.cluster.nodes,
                site.cluster.steps,
            )
    assert not site.cluster.active and {site.reason(item) for item in site.cluster.pending} <= {"AssocGrpGRES"}


def arrival_at(minute, cpus, minutes, memory_per_cpu_mib, **options):
    spec = make_spec(cpus, minutes, memory_per_cpu_mib=memory_per_cpu_mib, **options)
    return Arrival(BEGIN_S + 60 * minute, 60 * minutes, spec)


BACKFILL_CHANGES_THE_BEST_SOCKET = [
    arrival_at(0, 4, 18, 250, tres_per_socket="gres/scratch:40"),
    arrival_at(0, 1, 12, 10, min_nodes=2, tres_per_node="gres/gpu,gres/scratch"),
    arrival_at(1, 8, 20, 10, tres_per_socket="gres/gpu:2", bit_flags=DISABLE_BINDING),
    arrival_at(11, 2, 14, 250, tres_per_job="gres/gpu:1"),
]
"""Once the last job runs, the second one would prefer the socket that is reserved for the third."""


@deterministic_settings
@given(st.lists(gres_arrivals("debug", runs_to_limit=True), min_size=8, max_size=20))
@example(BACKFILL_CHANGES_THE_BEST_SOCKET)
def test_gpu_job_starts_by_its_planned_time(jobs):
    (policy := Backfill()).limit_cycle_time(lambda: 0.0)  # As in the controller, reservations then outlive a cycle.
    site, planned_s = GpuSite(policies=[policy]), {}
    for _ in site.iter_event_times(jobs):
        planned_s = {job: reason.start_s for job, reason in site.plan.verdicts.items() if reason.start_s} | planned_s
    assert not site.cluster.pending
    assert {job: site.job(job).start_s - s for job, s in planned_s.items() if site.job(job).start_s > s} == {}

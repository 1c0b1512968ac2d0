"""Any mix of cards, parts of them, cores, memory, steps and preemption. What must hold is counted from the jobs."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from flurm.core import snapshot
from flurm.core.places.asks import asks_of
from flurm.core.places.wanted import DISABLE_BINDING, ENFORCE_BINDING
from flurm.core.records.enums import JobState
from flurm.core.records.gres import merged
from tests.resources.gpu_site import FOUND, GpuSite
from tests.scheduling.site import ALICE, BEGIN_S
from tests.scheduling.test_properties import arrivals, check_nodes, holding, seeded

ASKS = [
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
WAYS = ["tres_per_job", "tres_per_node", "tres_per_socket", "tres_per_task"]
EXTRAS = [
    {}, {}, {"cpus_per_tres": "gres/gpu:2"}, {"mem_per_tres": "gres/gpu:300"}, {"bit_flags": ENFORCE_BINDING},
    {"bit_flags": DISABLE_BINDING}, {"min_nodes": 2}, {"num_tasks": None, "min_cpus": 1}, dict.fromkeys(WAYS),
]  # fmt: skip


@st.composite
def with_cards(draw, *partitions, **how):
    arrival = draw(arrivals(partitions, **how))
    asked = {draw(st.sampled_from(WAYS)): f"gres/{draw(st.sampled_from(ASKS))}"} | draw(st.sampled_from(EXTRAS))
    return arrival._replace(spec=arrival.spec.with_(**asked))


def counted(grants):
    return sum((Counter({(each.name, each.index): each.count}) for each in grants), Counter())


def check_cards(site):
    for node in site.cluster.nodes.values():
        held = [g for job in holding(site) for s in job.allocation.shares if s.node == node.index for g in s.gres]
        assert counted(held) <= counted(FOUND) and merged(held) == node.used_gres
        assert not any(("shard", index) in counted(held) for name, index in counted(held) if name == "gpu")
    for job in holding(site):
        for ask in asks_of(job.spec):
            has = [sum(each.count for each in share.gres if ask.matches(each)) for share in job.allocation.shares]
            wanted = ask.total(len(has), max(job.spec.num_tasks or 1, len(has)))
            assert min(has) >= ask.on_a_node(1) and (
                sum(has) == wanted or (job.spec.exclusive == 0 and sum(has) > wanted)
            )
    for job_id, steps in site.cluster.steps.items():
        for own in site.job(job_id).allocation.shares:
            here = (s for step in steps.running for s in step.shares if s.node == site.cluster.node_order[own.node])
            assert counted(grant for share in here for grant in share.gres) <= counted(own.gres)


@seeded
@given(
    st.lists(with_cards("debug", "shared", "high"), min_size=8, max_size=25),
    st.sampled_from(["CANCEL", "REQUEUE", "SUSPEND,GANG"]), st.integers(0, 2), st.randoms(use_true_random=True),
)  # fmt: skip
def test_nothing_is_given_twice_and_each_job_has_what_it_asked_for(jobs, mode, depth, chance):
    site = GpuSite(
        "PreemptType=preempt/partition_prio", f"PreemptMode={mode}", "AccountingStorageEnforce=limits",
        "PartitionName=high Nodes=ALL PriorityTier=2", "PartitionName=shared Nodes=ALL OverSubscribe=FORCE:2",
        f"SchedulerParameters=bf_job_part_count_reserve={depth}", "SchedulerTimeSlice=120",
    )  # fmt: skip
    site.limit("physics", grp_tres={site.gpu: 6})
    for _ in site.moments(jobs, BEGIN_S + 40_000):
        for job in (each for each in holding(site) if each.state is JobState.RUNNING):
            asked = {chance.choice([*WAYS, "name"]): f"gres/{chance.choice(ASKS)}"}
            site.step(job.id, immediate=True, max_nodes=2, num_tasks=chance.randint(1, 2), **asked)
        check_nodes(site)
        check_cards(site)
        assert sum(g.name == "gpu" for j in holding(site) if j.spec.user_id == ALICE for g in j.allocation.gres) <= 6
        assert all(site.job(start.job_id).start_s == site.now_s for start in site.plan.starts), "the plan was sound"
        if site.plan.starts and chance.random() > 0.8:
            again = snapshot.load(snapshot.dump(site.cluster))
            assert (again.jobs, again.nodes, again.steps) == (site.cluster.jobs, site.cluster.nodes, site.cluster.steps)
    assert not site.cluster.active and {site.reason(each) for each in site.cluster.pending} <= {"AssocGrpGRES"}


@seeded
@given(st.lists(with_cards("debug", to_the_limit=True), min_size=8, max_size=20))
def test_a_promise_of_cards_is_kept(jobs):
    site, promised_s = GpuSite(), {}
    for _ in site.moments(jobs):
        promised_s = {job: each.start_s for job, each in site.plan.verdicts.items() if each.start_s} | promised_s
    assert {job: site.job(job).start_s - s for job, s in promised_s.items() if site.job(job).start_s > s} == {}

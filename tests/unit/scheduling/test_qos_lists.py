"""Tests for jobs with several QOS or partitions: access, limits, priorities and what clients see."""

from random import Random

import pytest
from msgspec.structs import astuple

from flurm.bridge.federation.descriptions import build_partial_description
from flurm.bridge.info.job_templates import JobEncoder
from flurm.bridge.info.jobs import job_info
from flurm.core import commands as c
from flurm.core import snapshot, versions
from flurm.core.effects import Done, RuleFailed
from flurm.core.jobs.targets import ArrayRequest, Target
from flurm.core.policy.limit_usage import submitted_by_group
from flurm.core.policy.priority import priority_in
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Allocation, NodeShare
from flurm.core.records.record import UNLIMITED
from flurm.core.records.resources import Resources
from protocol.codec import pack, unpack
from protocol.constants import MessageType
from protocol.dbd_constants import QosFlag
from protocol.messages import PriorityFactorsRequest, PriorityFactorsResponse
from protocol.versions import NEWEST
from tests.support.scheduling.site import ALICE, SchedulingSite, reconfigure

LINES = (
    "AccountingStorageEnforce=limits,qos", "PriorityWeightQOS=1000", "PriorityWeightPartition=100",
    "PartitionName=a Nodes=ALL State=DOWN PriorityJobFactor=5",
    "PartitionName=b Nodes=ALL State=DOWN PriorityJobFactor=10",
)  # fmt: skip
"""The partitions are down, so only `start` starts jobs in them."""
HIGH, LOW = 2, 3
PRIORITIES = [1050, 550, 1100, 600]
"""The values that Slurm 26.05's sprio shows for this configuration."""


def make_site(*lines, **low):
    site = SchedulingSite(*LINES, *lines)
    site.add_qos("high", priority=10, max_wall_pj=30)
    site.add_qos("low", priority=5, **low)
    return site


def submit(site, qos="low,high", **options):
    return site.submit(qos=qos, partitions=("a", "b"), **options)


def start(site, job_id, qos, task_id=None):
    allocation = Allocation((NodeShare(0, 1, Resources(cpus=1)),))
    site.execute(c.ApplyPlan((c.StartDecision(job_id, allocation, "a", task_id, qos=qos),), (), now_s=site.now_s))


def update(site, job_id, uid=ALICE, priority=None, **changes):
    return site.execute(c.UpdateJob(uid, Target(job_id), changes, priority=priority, now_s=site.now_s))


def change_qos(site, name, **fields):
    site.put_rows(site.cluster.registry.qos[name].with_(**fields))


def qos_of(site, job_id):
    return site.job(job_id).spec.qos, site.job(job_id).spec.qos_choices


def priorities(site, job_id):
    return [priority_in(site.job(job_id), name, qos) for name in "ab" for qos in ("high", "low")]


def info_of(site, job_id):
    return job_info(site.cluster, site.job(job_id), NEWEST, 0, str)


def test_list_is_ordered_by_qos_priority():
    site = make_site()
    assert qos_of(site, submit(site, "LOW,normal,High")) == ("high", ("high", "low", "normal"))


@pytest.mark.parametrize("enforced", ["limits", "qos"])
def test_unknown_repeated_or_empty_name_is_rejected(enforced):
    site = make_site(f"AccountingStorageEnforce={enforced}")
    assert {submit(site, text) for text in ("low,nope", "low,low", "low,", ",")} == {Refusal.INVALID_QOS}


def test_association_must_allow_every_qos():
    site = make_site()
    site.put_rows(site.cluster.registry.association("here", "physics").with_(qos=(str(HIGH),)))
    assert submit(site) is update(site, submit(site, "high"), qos="high,low").code is Refusal.INVALID_QOS


def test_enforced_partition_limits_apply_in_every_qos():
    site = make_site("EnforcePartLimits=ANY", "PartitionName=c Nodes=ALL AllowQos=high,low MaxTime=5")
    change_qos(site, "high", flags=int(QosFlag.PART_TIME_LIMIT))
    assert site.submit(1, 5, partition="c", qos="high,normal") is Refusal.INVALID_QOS
    assert site.submit(1, 10, partition="c", qos="high,low") is Refusal.INVALID_TIME_LIMIT


def test_deny_on_limit_applies_in_every_qos():
    site = make_site(flags=int(QosFlag.DENY_LIMIT), max_wall_pj=5)
    assert submit(site) is update(site, submit(site, minutes=5), time_limit_min=9).code is Refusal.ACCOUNTING_POLICY


def test_job_counts_against_every_submit_limit_until_it_starts():
    site = make_site(max_submit_jobs_pu=1)
    first, second = submit(site), submit(site, "high")
    assert submit(site) is submit(site, "low") is update(site, second, qos="high,low").code is Refusal.ACCOUNTING_POLICY
    assert update(site, first, qos="normal,low") == Done()
    start(site, first, "normal")
    assert update(site, second, qos="high,low") == Done()


def test_association_counts_the_job_once():
    site = make_site()
    site.set_limits("physics", max_submit_jobs=2)
    assert [submit(site) for _ in range(3)] == [1, 2, Refusal.ACCOUNTING_POLICY]


def test_accrual_limit_of_any_qos_applies():
    site = make_site(max_jobs_accrue_pu=1)
    jobs = submit(site), submit(site), submit(site, "high")
    site.wait(300)
    assert [bool(site.job(job).accrue_s) for job in jobs] == [False, True, False]


def test_job_runs_and_is_charged_under_the_chosen_qos():
    site = make_site()
    start(site, job := submit(site), "low")
    assert (info_of(site, job).qos, site.job(job).priority, site.job(job).priorities) == ("low", 550, ())
    site.wait(600)
    assert list(site.cluster.qos_usage) == [LOW]


def test_scheduler_falls_back_to_the_next_qos():
    site = make_site()
    change_qos(site, "high", limits={"priority": 10, "max_jobs_pu": 1})
    site.run(qos="low,high", array=ArrayRequest(0b111))
    assert sorted(job.spec.qos for job in site.cluster.active_jobs()) == ["high", "low", "low"]


def test_job_starts_under_the_qos_with_which_it_preempted():
    site = make_site("PreemptType=preempt/qos", "PreemptMode=CANCEL")
    change_qos(site, "high", preempts=(1,))
    site.run(4)
    job = site.run(4, qos="low,high")
    assert (site.states(job), site.job(job).spec.qos) == ("RUNNING", "high")


def test_sprio_lists_each_partition_and_qos():
    site = make_site()
    submit(site)
    _, body = site.send_rpc(MessageType.REQUEST_PRIORITY_FACTORS, PriorityFactorsRequest())
    (rows,) = astuple(unpack(PriorityFactorsResponse, bytes(body), NEWEST))
    assert [f"{row.partition}/{row.qos}" for row in rows] == ["a/high", "a/low", "b/high", "b/low"]


def test_start_under_a_qos_outside_the_list_is_ignored():
    site = make_site()
    start(site, job := submit(site), "normal")
    assert site.states(job) == "PENDING"


def test_requeue_restores_the_list_and_its_priorities():
    site = make_site()
    start(site, job := submit(site), "low")
    site.execute(c.RequeueJob(0, Target(job), now_s=site.now_s))
    assert (qos_of(site, job), priorities(site, job)) == (("high", ("high", "low")), PRIORITIES)


def test_array_task_leaves_the_list_of_the_others_alone():
    site = make_site()
    start(site, job := submit(site, array=ArrayRequest(0b111)), "low", 0)
    assert [info_of(site, job_id).qos for job_id in (job, job + 1)] == ["high,low", "low"]


def test_update_replaces_the_list():
    site = make_site()
    update(site, job := submit(site), qos="low")
    assert (qos_of(site, job), site.job(job).priority) == (("low", ()), 600)


def test_running_job_cannot_get_a_list():
    site = make_site()
    start(site, job := submit(site), "low")
    assert update(site, job, 0, qos="normal,high").code is Refusal.JOB_NOT_PENDING


def test_order_and_implicit_time_limit_follow_qos_priorities():
    site = make_site()
    job = submit(site, minutes=None)
    assert site.job(job).spec.time_limit_min == 30
    change_qos(site, "low", limits={"priority": 20, "max_wall_pj": 60})
    assert (qos_of(site, job), site.job(job).spec.time_limit_min) == (("low", ("low", "high")), 60)


def test_deleted_qos_leaves_the_list():
    site = make_site()
    job = submit(site)
    change_qos(site, "high", deleted=True)
    assert qos_of(site, job) == ("low", ())


def test_federation_sibling_gets_the_whole_list():
    site = make_site()
    assert build_partial_description(site.job(submit(site)), {"qos"}, NEWEST).qos == "high,low"


def test_listing_shows_each_jobs_own_partition_priorities():
    site = make_site()
    job = site.job(submit(site))
    assert (info_of(site, job.id).priority_array_names, info_of(site, job.id).priority_array) == ("a,b", [1050, 1100])
    jobs = [job, job.with_(priority=2000)]
    expected = [pack(job_info(site.cluster, item, NEWEST, 0, str), NEWEST) for item in jobs]
    assert JobEncoder(NEWEST, 0).encode(site.cluster, str, jobs) == expected


@pytest.mark.parametrize(
    ("change", "expected"), [({"priority": 0}, [0] * 4), ({"priority": 7}, [7] * 4), ({"nice": 580}, [470, 1, 520, 20])]
)
def test_hold_fixed_priority_and_nice_apply_everywhere_until_released(change, expected):
    site = make_site()
    update(site, job := submit(site), 0, **change)
    assert priorities(site, job) == expected
    update(site, job, 0, priority=UNLIMITED)
    assert priorities(site, job) == PRIORITIES


def test_top_shifts_all_priorities_equally():
    site = make_site()
    submit(site)
    site.execute(c.TopJobs(0, (Target(job := submit(site, nice=1000)),), now_s=site.now_s))
    assert priorities(site, job) == PRIORITIES


def test_incr_only_applies_to_each_priority():
    site = make_site("PriorityFlags=INCR_ONLY")
    job = submit(site)
    change_qos(site, "low", limits={"priority": 1})
    assert priorities(site, job) == PRIORITIES


def test_basic_priority_is_the_same_everywhere():
    site = make_site()
    job = submit(site)
    reconfigure(site, *LINES, "PriorityType=priority/basic")
    assert site.job(job).priorities == ()


@pytest.mark.old_machine_version
def test_switch_from_version_3_ranks_pending_jobs_in_each_partition():
    site = make_site()
    site.cluster = site.cluster.with_(machine_version=3)
    job = submit(site, "low")
    site.wait()
    assert (site.job(job).priority, site.job(job).priorities) == (550, ())
    stored = site.cluster.priority_state
    site.cluster = site.cluster.with_(priority_state=stored.with_(basis=stored.basis.removesuffix(" per-partition")))
    site.cluster = versions.switch_version(site.cluster, versions.NEWEST_VERSION)
    site.wait()
    assert priorities(site, job)[1::2] == [550, 600]


def test_priority_in_another_partition_does_not_allow_preemption():
    site = make_site("PreemptType=preempt/qos", "PreemptMode=CANCEL,WITHIN")
    assert site.states(site.run(4), site.run(4, partitions=("debug", "b"))) == "RUNNING PENDING"


@pytest.mark.parametrize("seed", range(5))
def test_random_walk_keeps_lists_and_submit_counts_consistent(seed):
    rng, site = Random(seed), make_site(max_submit_jobs_pu=6)
    texts = "low", "high", "low,high", "normal,high", "normal,low,high"
    events = (
        lambda _: submit(site, rng.choice(texts), minutes=rng.choice((None, 5))),
        lambda job: update(site, job, rng.choice((0, ALICE)), qos=rng.choice(texts)),
        lambda job: update(site, job, 0, priority=rng.choice((0, 9, UNLIMITED, UNLIMITED))),
        lambda job: start(site, job, rng.choice(("low", "high", None))),
        lambda job: site.execute(rng.choice((c.RequeueJob, c.RequeueJob, c.KillJob))(0, Target(job), now_s=site.now_s)),
        lambda _: change_qos(site, "high", deleted=rng.random() < 0.2, limits={"priority": rng.choice((1, 10))}),
        lambda _: site.wait(200),
    )
    for _ in range(120):
        rng.choice(events)(rng.choice(sorted({*site.cluster.pending, *site.cluster.active}) or [1]))
        jobs = [job for job in site.cluster.jobs.values() if not job.state.is_finished]
        assert all(job.spec.qos == job.possible_qos[0] for job in jobs)
        assert not any(job.priorities for job in jobs if job.state is JobState.RUNNING)
        counted = submitted_by_group(site.cluster).get(("qos", LOW, None), 0)
        assert counted == sum("low" in job.possible_qos for job in jobs)
    assert not any(isinstance(effect, RuleFailed) for effect in site.effects)
    assert snapshot.load(snapshot.dump(site.cluster)) == site.cluster

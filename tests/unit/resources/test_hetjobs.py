"""Heterogeneous jobs under failures and under competition for nodes."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flurm.bridge.jobs.job_submit_targets import plugin_targets
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Rejected, SignalJob
from flurm.core.jobs import validation
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Dependency
from flurm.core.records.registry import CPU
from flurm.core.records.steps import StepSpec
from flurm.sched.plan import plan
from protocol.constants import NO_VAL, MessageType
from protocol.messages import JobDescription, JobDescriptionList, KillStep, StepId
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.bridge.step_requests import make_step_context
from tests.support.scheduling.properties import arrivals, assert_node_usage, deterministic_settings
from tests.support.scheduling.site import ALICE, BOB, SchedulingSite, make_spec, run_hetjob, submit_hetjob


def test_component_does_not_take_node_required_by_another():
    site = SchedulingSite()
    assert [site.job(e).node_names for e in run_hetjob(site, make_spec(), make_spec(2, required_nodes="n1"))] == [
        ("n2",),
        ("n1",),
    ]


def test_components_share_one_backfill_start_time():
    site = SchedulingSite()
    first = site.run(2, 30)
    components = run_hetjob(site, make_spec(2), make_spec(2))
    assert site.states(site.run(1, 60), site.run(1, 20)) == "PENDING RUNNING"
    site.wait(1900)
    assert {site.job(job_id).start_s for job_id in components} == {site.job(first).end_s}


def test_components_that_never_fit_together_block_no_jobs():
    site = SchedulingSite()
    components = run_hetjob(site, make_spec(4), make_spec(1))
    assert site.states(*components, site.run(4, 60)) == "PENDING PENDING RUNNING"
    assert "cannot run all components" in site.reason(components[0])


def test_limits_and_licenses_count_all_components():
    site = SchedulingSite("AccountingStorageEnforce=limits", "Licenses=cad:3")
    site.set_limits("physics", grp_tres={CPU: 3})
    assert site.reason(run_hetjob(site, make_spec(2), make_spec(2))[0]) == "AssocGrpCpuLimit"
    assert site.reason(run_hetjob(site, *[make_spec(licenses="cad:2")] * 2)[1]) == "Licenses"


def test_no_component_starts_unless_all_can():
    site = SchedulingSite()
    components = submit_hetjob(site, make_spec(), make_spec())
    assert not plan(site.cluster, components[:1], site.now_s).starts
    command = plan(site.cluster, components, site.now_s).command(site.cluster, site.now_s)
    site.execute(c.UpdateJob(ALICE, Target(components[0], component=1), priority=0, now_s=site.now_s))
    site.execute(command)
    assert site.states(*components) == "PENDING PENDING"


def test_node_failure_requeues_or_fails_all_components():
    site = SchedulingSite()
    requeued, no_requeue = run_hetjob(site, make_spec(), make_spec()), run_hetjob(site, *[make_spec(requeue=False)] * 2)
    site.execute(c.UpdateNode(now_s=site.now_s, user_id=0, names="n2", state="down", reason="gone"))
    assert site.states(*requeued, *no_requeue) == "PENDING PENDING NODE_FAIL NODE_FAIL"
    site.wait()
    assert site.states(*requeued) == "RUNNING RUNNING"


def test_singleton_components_wait_only_for_other_jobs():
    site = SchedulingSite()
    component = c.SubmitJob(make_spec(), dependencies=(Dependency("singleton"),), now_s=site.now_s)
    first, second = (
        site.job(site.execute(component.with_(other_components=(component,))).job_id).het_components for _ in range(2)
    )
    site.wait()
    assert site.states(*first, *second) == "RUNNING RUNNING PENDING PENDING"
    site.cancel(first[0])
    assert site.states(*second) == "RUNNING RUNNING"


def test_preempting_one_component_marks_all_preempted():
    site = SchedulingSite(
        "PreemptType=preempt/partition_prio", "PreemptMode=REQUEUE", "PartitionName=up Nodes=n2 PriorityTier=2"
    )
    components = run_hetjob(site, make_spec(2), make_spec(2))
    site.run(2, partition="up")
    assert [site.job(job_id).preempted_s for job_id in components] == [site.now_s] * 2


def test_components_share_grace_time_and_requeue_if_script_exits_in_it():
    site = SchedulingSite(
        "PreemptType=preempt/partition_prio", "PreemptMode=REQUEUE", "PartitionName=up Nodes=n2 PriorityTier=2",
        "PartitionName=safe Nodes=n1 PreemptMode=OFF", "PartitionName=low Nodes=n2 GraceTime=30",
    )  # fmt: skip
    components = run_hetjob(site, make_spec(2, partition="safe"), make_spec(2, partition="low"))
    site.run(2, partition="up")
    assert {effect.job_id for effect in site.effects if isinstance(effect, SignalJob)} == set(components)
    site.execute(c.BatchEnded(components[0], "n1", 143 << 8, now_s=site.now_s))
    assert site.states(*components) == "PENDING PENDING"


def test_preemptor_must_outrank_every_component():
    site = SchedulingSite(
        "PreemptType=preempt/partition_prio", "PreemptMode=CANCEL", "PartitionName=up Nodes=n1 PriorityTier=2",
        "PartitionName=top Nodes=n2 PriorityTier=3",
    )  # fmt: skip
    components = run_hetjob(site, make_spec(2), make_spec(2, partition="top"))
    assert site.states(*components, site.run(2, partition="up")) == "RUNNING RUNNING PENDING"


def test_components_are_not_gang_scheduled():
    site = SchedulingSite("PreemptMode=GANG", "PartitionName=shared Nodes=n1 OverSubscribe=FORCE:2")
    components = run_hetjob(site, make_spec(2, partition="shared"), make_spec(2))
    site.run(2, partition="shared")
    site.wait(100)
    assert [site.job(job_id).suspension.sequence for job_id in components] == [0, 0]


def test_suspended_components_resume_together_when_cores_are_free():
    site = SchedulingSite()
    components = run_hetjob(site, make_spec(2), make_spec(2))
    site.execute(c.SuspendJob(0, Target(components[0]), now_s=site.now_s))
    site.run(2, 5)
    site.execute(c.SuspendJob(0, Target(components[0]), resumes=True, now_s=site.now_s))
    later = site.run(2, 60)
    assert site.states(*components) == "SUSPENDED SUSPENDED"
    site.wait(300)
    assert site.states(*components, later) == "RUNNING RUNNING PENDING"


def test_hetjob_starts_if_it_fits_only_in_reverse_order():
    site = SchedulingSite(
        "NodeName=big CPUs=4 RealMemory=1000 Weight=1",
        "NodeName=small CPUs=2 RealMemory=1000 Weight=9",
        "PartitionName=two Nodes=big,small",
    )
    components = run_hetjob(site, make_spec(2, partition="two"), make_spec(4, partition="two", max_nodes=1))
    assert site.states(*components) == "RUNNING RUNNING"


def test_every_component_goes_through_job_submit_and_uid_check():
    site, msg_type = SchedulingSite("JobSubmitPlugins=require_timelimit"), MessageType.REQUEST_HET_JOB_ALLOCATION
    alice_job, bob_job = (JobDescription(user_id=uid, group_id=uid) for uid in (ALICE, BOB))
    assert len(plugin_targets(msg_type, JobDescriptionList([alice_job, alice_job]), site.context(ALICE))) == 2
    assert site.send_rpc(msg_type, JobDescriptionList([alice_job, bob_job])).code is Refusal.USER_ID_MISSING
    assert not site.cluster.jobs


@settings(deterministic_settings, max_examples=deterministic_settings.max_examples // 2)
@given(st.lists(arrivals(("debug", "high")), min_size=5, max_size=15), st.randoms(use_true_random=True))
def test_no_component_is_pending_while_another_runs(jobs, rng):
    site = SchedulingSite(
        "PreemptType=preempt/partition_prio", f"PreemptMode={rng.choice(['CANCEL', 'REQUEUE'])}",
        "PartitionName=high Nodes=ALL PriorityTier=2", nodes=3, cpus=4,
    )  # fmt: skip
    hetjobs = [
        submit_hetjob(site, *(make_spec(rng.randint(1, 4), rng.randint(5, 20)) for _ in "abc")) for _ in range(4)
    ]
    for _ in site.iter_event_times(jobs):
        assert_node_usage(site)
        for states in ([site.job(item).state for item in components] for components in hetjobs):
            assert states.count(JobState.PENDING) in (0, 3)
            assert not states[0].is_finished or all(item.is_finished for item in states)
    assert not (site.cluster.pending or site.cluster.active)


@pytest.mark.parametrize(
    ("running", "named", "signal", "reached"),
    [
        ((0, 1), 0, 9, [0, 1]), ((1,), 0, 9, [1]), ((0, 1), 1, 9, [1]), ((0,), 1, 9, []),
        ((0, 1), 0, 10, [0]), ((1,), 0, 10, []),
    ],
)  # fmt: skip
def test_cancelling_step_by_hetjob_id_ends_it_in_all_components(running, named, signal, reached):
    site = SchedulingSite()
    components = run_hetjob(site, make_spec(), make_spec())
    for index, component in enumerate(running):
        step_id = 0 if index else None
        site.execute(
            c.CreateStep(
                now_s=site.now_s, user_id=ALICE, job_id=components[component], spec=StepSpec(), step_id=step_id
            )
        )
    cancel = KillStep(step_id=StepId(0, components[named], 0, NO_VAL), signal=signal)
    response = dispatch_request(MessageType.REQUEST_CANCEL_JOB_STEP, cancel, make_step_context(site.cluster, uid=ALICE))
    if reached:
        effects = apply(site.cluster, response.command).effects
        assert [(item.job_id, item.signal) for item in effects] == [(components[item], signal) for item in reached]
    else:
        assert response == Rejected(Refusal.INVALID_JOB_ID)


def test_components_exceeding_total_licenses_are_rejected():
    site = SchedulingSite("Licenses=cad:3")
    first, second = (c.SubmitJob(make_spec(licenses="cad:2"), now_s=site.now_s) for _ in range(2))
    assert (
        validation.validate_submission(site.cluster, first.with_(other_components=(second,))).code
        is Refusal.INVALID_LICENSES
    )
    assert site.states(*run_hetjob(site, make_spec(licenses="cad:2"), make_spec(licenses="cad"))) == "RUNNING RUNNING"

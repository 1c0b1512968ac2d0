"""Heterogeneous jobs where something goes wrong, or others want the same nodes."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flurm.bridge.jobs.hooked import to_look_at
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Rejected, SignalJob
from flurm.core.jobs import acceptance
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Dependency
from flurm.core.records.registry import CPU
from flurm.core.records.steps import StepSpec
from flurm.sched.plan import plan
from protocol.constants import NO_VAL, MessageType
from protocol.messages import JobDescription, JobDescriptionList, KillStep, StepId
from tests.bridge.sent import ask
from tests.bridge.test_steps import context
from tests.scheduling.site import ALICE, BOB, Site, spec_of
from tests.scheduling.test_properties import arrivals, check_nodes, seeded


def submit(site, *specs):
    first, *others = (c.SubmitJob(each, now_s=site.now_s) for each in specs)
    return site.job(site.do(c.decode(c.encode(first.with_(followers=tuple(others))))).job_id).parts


def run(site, *specs):
    parts = submit(site, *specs)
    site.wait()
    return parts


def test_no_part_takes_the_node_that_another_needs():
    site = Site()
    assert [site.job(e).node_names for e in run(site, spec_of(), spec_of(2, required_nodes="n1"))] == [("n2",), ("n1",)]


def test_all_parts_are_promised_one_moment_and_only_who_ends_before_overtakes():
    site = Site()
    first = site.run(2, 30)
    parts = run(site, spec_of(2), spec_of(2))
    assert site.states(site.run(1, 60), site.run(1, 20)) == "PENDING RUNNING"
    site.wait(1900)
    assert {site.job(each).start_s for each in parts} == {site.job(first).end_s}


def test_parts_that_never_fit_together_hold_nobody_up():
    site = Site()
    parts = run(site, spec_of(4), spec_of(1))
    assert site.states(*parts, site.run(4, 60)) == "PENDING PENDING RUNNING"
    assert "cannot run all components" in site.reason(parts[0])


def test_limits_and_licenses_count_all_parts_together():
    site = Site("AccountingStorageEnforce=limits", "Licenses=cad:3")
    site.limit("physics", grp_tres={CPU: 3})
    assert site.reason(run(site, spec_of(2), spec_of(2))[0]) == "AssocGrpCpuLimit"
    assert site.reason(run(site, *[spec_of(licenses="cad:2")] * 2)[1]) == "Licenses"


def test_a_plan_that_holds_for_one_part_alone_starts_none_nor_does_one_from_which_a_part_is_kept():
    site = Site()
    parts = submit(site, spec_of(), spec_of())
    assert not plan(site.cluster, parts[:1], site.now_s).starts
    command = plan(site.cluster, parts, site.now_s).command(site.cluster, site.now_s)
    site.do(c.UpdateJob(ALICE, Target(parts[0], part=1), priority=0, now_s=site.now_s))
    site.do(command)
    assert site.states(*parts) == "PENDING PENDING"


def test_all_begin_anew_or_fail_when_one_loses_its_node():
    site = Site()
    again, once = run(site, spec_of(), spec_of()), run(site, *[spec_of(requeue=False)] * 2)
    site.do(c.UpdateNode(now_s=site.now_s, user_id=0, names="n2", state="down", reason="gone"))
    assert site.states(*again, *once) == "PENDING PENDING NODE_FAIL NODE_FAIL"
    site.wait()
    assert site.states(*again) == "RUNNING RUNNING"


def test_the_parts_of_a_singleton_wait_for_other_jobs_and_not_for_each_other():
    site = Site()
    part = c.SubmitJob(spec_of(), dependencies=(Dependency("singleton"),), now_s=site.now_s)
    first, second = (site.job(site.do(part.with_(followers=(part,))).job_id).parts for _ in range(2))
    site.wait()
    assert site.states(*first, *second) == "RUNNING RUNNING PENDING PENDING"
    site.cancel(first[0])
    assert site.states(*second) == "RUNNING RUNNING"


def test_all_parts_count_as_preempted_when_one_is_requeued_for_that():
    site = Site("PreemptType=preempt/partition_prio", "PreemptMode=REQUEUE", "PartitionName=up Nodes=n2 PriorityTier=2")
    parts = run(site, spec_of(2), spec_of(2))
    site.run(2, partition="up")
    assert [site.job(each).preempted_s for each in parts] == [site.now_s] * 2


def test_all_parts_have_the_grace_time_of_one_and_begin_anew_though_their_script_ends_in_it():
    site = Site(
        "PreemptType=preempt/partition_prio", "PreemptMode=REQUEUE", "PartitionName=up Nodes=n2 PriorityTier=2",
        "PartitionName=safe Nodes=n1 PreemptMode=OFF", "PartitionName=low Nodes=n2 GraceTime=30",
    )  # fmt: skip
    parts = run(site, spec_of(2, partition="safe"), spec_of(2, partition="low"))
    site.run(2, partition="up")
    assert {each.job_id for each in site.effects if isinstance(each, SignalJob)} == set(parts)
    site.do(c.BatchEnded(parts[0], "n1", 143 << 8, now_s=site.now_s))
    assert site.states(*parts) == "PENDING PENDING"


def test_nobody_preempts_a_job_of_which_he_does_not_outrank_every_part():
    site = Site(
        "PreemptType=preempt/partition_prio", "PreemptMode=CANCEL", "PartitionName=up Nodes=n1 PriorityTier=2",
        "PartitionName=top Nodes=n2 PriorityTier=3",
    )  # fmt: skip
    parts = run(site, spec_of(2), spec_of(2, partition="top"))
    assert site.states(*parts, site.run(2, partition="up")) == "RUNNING RUNNING PENDING"


def test_no_part_is_stopped_to_take_turns():
    site = Site("PreemptMode=GANG", "PartitionName=shared Nodes=n1 OverSubscribe=FORCE:2")
    parts = run(site, spec_of(2, partition="shared"), spec_of(2))
    site.run(2, partition="shared")
    site.wait(100)
    assert [site.job(each).pause.turn for each in parts] == [0, 0]


def test_suspended_parts_go_on_together_when_all_have_their_cores():
    site = Site()
    parts = run(site, spec_of(2), spec_of(2))
    site.do(c.SuspendJob(0, Target(parts[0]), now_s=site.now_s))
    site.run(2, 5)
    site.do(c.SuspendJob(0, Target(parts[0]), resumes=True, now_s=site.now_s))
    later = site.run(2, 60)
    assert site.states(*parts) == "SUSPENDED SUSPENDED"
    site.wait(300)
    assert site.states(*parts, later) == "RUNNING RUNNING PENDING"


def test_parts_start_that_fit_only_if_the_later_one_is_placed_first():
    site = Site("NodeName=big CPUs=4 RealMemory=1000 Weight=1", "NodeName=small CPUs=2 RealMemory=1000 Weight=9",
                "PartitionName=two Nodes=big,small")  # fmt: skip
    parts = run(site, spec_of(2, partition="two"), spec_of(4, partition="two", max_nodes=1))
    assert site.states(*parts) == "RUNNING RUNNING"


def test_every_part_is_shown_to_plugins_and_none_is_taken_in_anothers_name():
    site, kind = Site("JobSubmitPlugins=require_timelimit"), MessageType.REQUEST_HET_JOB_ALLOCATION
    hers, his = (JobDescription(user_id=each, group_id=each) for each in (ALICE, BOB))
    assert len(to_look_at(kind, JobDescriptionList([hers, hers]), site.context(ALICE))) == 2
    assert site.ask(kind, JobDescriptionList([hers, his])).code is Refusal.USER_ID_MISSING
    assert not site.cluster.jobs


@settings(seeded, max_examples=seeded.max_examples // 2)
@given(st.lists(arrivals(("debug", "high")), min_size=5, max_size=15), st.randoms(use_true_random=True))
def test_no_part_ever_waits_while_another_runs(jobs, chance):
    site = Site(
        "PreemptType=preempt/partition_prio", f"PreemptMode={chance.choice(['CANCEL', 'REQUEUE'])}",
        "PartitionName=high Nodes=ALL PriorityTier=2", nodes=3, cpus=4,
    )  # fmt: skip
    every = [submit(site, *(spec_of(chance.randint(1, 4), chance.randint(5, 20)) for _ in "abc")) for _ in range(4)]
    for _ in site.moments(jobs):
        check_nodes(site)
        for states in ([site.job(each).state for each in parts] for parts in every):
            assert states.count(JobState.PENDING) in (0, 3)
            assert not states[0].is_finished or all(each.is_finished for each in states)
    assert not (site.cluster.pending or site.cluster.active)


@pytest.mark.parametrize(
    ("running", "named", "signal", "reached"),
    [
        ((0, 1), 0, 9, [0, 1]), ((1,), 0, 9, [1]), ((0, 1), 1, 9, [1]), ((0,), 1, 9, []),
        ((0, 1), 0, 10, [0]), ((1,), 0, 10, []),
    ],
)  # fmt: skip
def test_a_step_that_is_cancelled_by_the_number_of_the_whole_job_ends_in_every_part(running, named, signal, reached):
    site = Site()
    parts = run(site, spec_of(), spec_of())
    for place, part in enumerate(running):
        number = 0 if place else None
        site.do(c.CreateStep(now_s=site.now_s, user_id=ALICE, job_id=parts[part], spec=StepSpec(), step_id=number))
    cancel = KillStep(step_id=StepId(0, parts[named], 0, NO_VAL), signal=signal)
    answer = ask(MessageType.REQUEST_CANCEL_JOB_STEP, cancel, context(site.cluster, uid=ALICE))
    if reached:
        effects = apply(site.cluster, answer.command).effects
        assert [(each.job_id, each.signal) for each in effects] == [(parts[each], signal) for each in reached]
    else:
        assert answer == Rejected(Refusal.INVALID_JOB_ID)


def test_parts_that_together_want_more_licenses_than_there_are_are_refused():
    site = Site("Licenses=cad:3")
    first, second = (c.SubmitJob(spec_of(licenses="cad:2"), now_s=site.now_s) for _ in range(2))
    assert acceptance.check(site.cluster, first.with_(followers=(second,))).code is Refusal.INVALID_LICENSES
    assert site.states(*run(site, spec_of(licenses="cad:2"), spec_of(licenses="cad"))) == "RUNNING RUNNING"

"""Scheduling rules for plain jobs also hold for arrays, array tasks and heterogeneous jobs."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs.targets import Target, parse_array, parse_target
from flurm.sched.queue import queue_order
from flurm.web.pages.rows import job_run_time_s
from tests.support.scheduling.site import SchedulingSite, make_spec


def submit_hetjob(site, **options):
    """Submit and schedule a job with two identical components, and return their IDs."""
    component = c.SubmitJob(make_spec(**options), now_s=site.now_s)
    leader = site.execute(component.with_(other_components=(component,))).job_id
    site.wait()
    return leader, leader + 1


def test_throttled_array_waits_for_its_preemption_victims():
    site = SchedulingSite(
        "PreemptType=preempt/partition_prio", "PreemptMode=REQUEUE", "PartitionName=low Nodes=ALL GraceTime=60",
        "PartitionName=high Nodes=ALL PriorityTier=5",
    )  # fmt: skip
    site.run(4, partition="low", min_nodes=2)
    array = site.run(2, partition="high", array=parse_array("1-3%1"))
    (update,) = site.plan.outlooks
    assert (update.job_id, update.reason.name, update.awaits_preemption) == (array, "RESOURCES", True)


def test_magnetic_reservation_attracts_hetjob():
    site = SchedulingSite()
    site.reserve(flags="MAGNETIC", nodes="n[1-2]")
    components = submit_hetjob(site)
    assert [(site.states(job_id), site.job(job_id).spec.reservation) for job_id in components] == [("RUNNING", "r")] * 2


def test_hetjob_too_large_for_magnetic_reservation_runs_outside():
    site = SchedulingSite(nodes=3)
    site.reserve(flags="MAGNETIC", nodes="n1")
    components = submit_hetjob(site, cpus=2)
    assert [(site.states(job_id), site.job(job_id).spec.reservation) for job_id in components] == [
        ("RUNNING", None)
    ] * 2


def test_a_heterogeneous_job_is_tried_in_each_of_its_reservations():
    site = SchedulingSite(nodes=4)
    site.reserve("a", nodes="n[1-2]")
    site.reserve("b", nodes="n[3-4]")
    site.run(4, reservation="a")
    components = submit_hetjob(site, reservation="a,b")
    assert [(site.states(job_id), site.job(job_id).spec.reservation) for job_id in components] == [("RUNNING", "b")] * 2


@pytest.mark.parametrize("after_its_end", [False, True])
def test_finished_component_is_retained_for_requeue(after_its_end):
    site = SchedulingSite()
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(min_job_age_s=60))
    leader, follower = submit_hetjob(site)
    site.cancel(follower)
    site.wait(100)
    site.execute(c.PurgeJobs((follower,), now_s=site.now_s))
    if after_its_end:
        site.cancel(leader)
    site.execute(c.RequeueJob(0, Target(leader), now_s=site.now_s))
    site.wait(130)
    assert site.states(leader, follower) == "RUNNING RUNNING"
    site.cancel(leader)
    site.wait(60)
    assert not site.cluster.jobs


@pytest.mark.parametrize(("before", "after", "state"), [("", 1, "PENDING"), ("%1", 2, "RUNNING")])
def test_new_throttle_applies_to_requeued_task(before, after, state):
    site = SchedulingSite(nodes=1)
    array = site.run(array=parse_array(f"1-2{before}"))
    site.cancel(array + 1)
    site.execute(c.UpdateJob(0, Target(array), array_limit=after, now_s=site.now_s))
    site.execute(c.RequeueJob(0, Target(array + 1), now_s=site.now_s))
    site.wait(130)
    assert site.states(array, array + 1) == f"RUNNING {state}"


def test_elapsed_time_excludes_final_suspension():
    site = SchedulingSite()
    job_id = site.run()
    site.wait(60)
    site.execute(c.SuspendJob(0, Target(job_id), now_s=site.now_s))
    site.wait(3600)
    site.cancel(job_id)
    assert job_run_time_s(site.job(job_id), site.now_s) == 60


class TestTop:
    def busy_site(self):
        site = SchedulingSite()
        site.run(4)
        site.submit()
        return site

    def order_after_top(self, site, name):
        assert site.execute(c.TopJobs(0, (parse_target(name),), now_s=site.now_s))
        return list(queue_order(site.cluster, site.now_s))

    def test_split_array_task_moves_to_top(self):
        site = self.busy_site()
        site.submit(array=parse_array("1-3"))
        site.execute(c.UpdateJob(0, parse_target("3_2"), {"comment": "apart"}, now_s=site.now_s))
        assert self.order_after_top(site, "3_2")[0] == 4

    def test_requeued_task_moves_to_top_while_last_task_runs(self):
        site = SchedulingSite()
        site.run(4, array=parse_array("1-2"))
        site.execute(c.RequeueJob(0, parse_target("1_1"), now_s=site.now_s))
        site.wait(130)
        site.submit(nice=-5)
        assert self.order_after_top(site, "1_1")[0] == 2

    def test_second_job_moves_ahead_of_first(self):
        site = self.busy_site()
        second, third = site.submit(), site.submit()
        assert self.order_after_top(site, str(second)) == [second, 2, third]

    def test_all_hetjob_components_move_to_top(self):
        site = self.busy_site()
        components = submit_hetjob(site)
        assert tuple(self.order_after_top(site, "3")[:2]) == components


@pytest.mark.parametrize("name", ["{0}+1", "{1}"])
def test_pending_component_cannot_be_cancelled_alone(name):
    site = SchedulingSite()
    components = submit_hetjob(site, begin_s=site.now_s + 600)
    cancel = c.KillJob(now_s=site.now_s, user_id=0, target=parse_target(name.format(*components)))
    assert site.execute(cancel).code.name == "NOT_WHOLE_HET_JOB"
    assert [site.states(job_id) for job_id in components] == ["PENDING"] * 2
    site.execute(cancel.with_(target=Target(components[0])))
    assert [site.states(job_id) for job_id in components] == ["CANCELLED"] * 2


@pytest.mark.parametrize("name", ["{0}+0", "{0}+1", "{1}"])
def test_component_cannot_be_suspended_or_resumed_alone(name):
    site = SchedulingSite()
    components = submit_hetjob(site)
    command = c.SuspendJob(0, parse_target(name.format(*components)), False, now_s=site.now_s)
    assert site.execute(command).code.name == "NOT_WHOLE_HET_JOB"
    assert [site.states(job_id) for job_id in components] == ["RUNNING"] * 2
    site.execute(command.with_(target=Target(components[0])))
    assert site.execute(command.with_(resumes=True)).code.name == "NOT_WHOLE_HET_JOB"
    assert [site.states(job_id) for job_id in components] == ["SUSPENDED"] * 2


@pytest.mark.parametrize("name", ["{0}+1", "{1}"])
def test_hetjob_can_be_requeued_only_through_leader(name):
    site = SchedulingSite()
    components = submit_hetjob(site)
    command = c.RequeueJob(0, parse_target(name.format(*components)), now_s=site.now_s)
    assert site.execute(command).code.name == "NOT_HET_JOB_LEADER"
    assert site.states(*components) == "RUNNING RUNNING"
    site.execute(command.with_(target=Target(components[0])))
    assert site.states(*components) == "PENDING PENDING"

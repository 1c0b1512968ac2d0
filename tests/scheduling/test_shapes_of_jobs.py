"""What holds for a plain job holds for arrays, their tasks, and heterogeneous jobs."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs.targets import Target, parse_array, parse_target
from flurm.sched.queue import queue_order
from flurm.web.pages.rows import used_s
from tests.scheduling.site import Site, spec_of


def submit_parts(site, **asked):
    part = c.SubmitJob(spec_of(**asked), now_s=site.now_s)
    leader = site.do(part.with_(followers=(part,))).job_id
    site.wait()
    return leader, leader + 1


def test_a_throttled_array_is_the_heir_of_those_that_give_way_to_it():
    site = Site(
        "PreemptType=preempt/partition_prio", "PreemptMode=REQUEUE", "PartitionName=low Nodes=ALL GraceTime=60",
        "PartitionName=high Nodes=ALL PriorityTier=5",
    )  # fmt: skip
    site.run(4, partition="low", min_nodes=2)
    array = site.run(2, partition="high", array=parse_array("1-3%1"))
    (outlook,) = site.plan.outlooks
    assert (outlook.job_id, outlook.reason.name, outlook.is_heir) == (array, "RESOURCES", True)


def test_a_magnetic_reservation_draws_a_heterogeneous_job():
    site = Site()
    site.reserve(flags="MAGNETIC", nodes="n[1-2]")
    parts = submit_parts(site)
    assert [(site.states(each), site.job(each).spec.reservation) for each in parts] == [("RUNNING", "r")] * 2


def test_one_that_does_not_fit_there_runs_outside():
    site = Site(nodes=3)
    site.reserve(flags="MAGNETIC", nodes="n1")
    parts = submit_parts(site, cpus=2)
    assert [(site.states(each), site.job(each).spec.reservation) for each in parts] == [("RUNNING", None)] * 2


def test_a_heterogeneous_job_is_tried_in_each_of_its_reservations():
    site = Site(nodes=4)
    site.reserve("a", nodes="n[1-2]")
    site.reserve("b", nodes="n[3-4]")
    site.run(4, reservation="a")
    parts = submit_parts(site, reservation="a,b")
    assert [(site.states(each), site.job(each).spec.reservation) for each in parts] == [("RUNNING", "b")] * 2


@pytest.mark.parametrize("after_its_end", [False, True])
def test_a_part_that_has_ended_early_is_kept_for_the_next_run(after_its_end):
    site = Site()
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(min_job_age_s=60))
    leader, follower = submit_parts(site)
    site.cancel(follower)
    site.wait(100)
    site.do(c.PurgeJobs((follower,), now_s=site.now_s))
    if after_its_end:
        site.cancel(leader)
    site.do(c.RequeueJob(0, Target(leader), now_s=site.now_s))
    site.wait(130)
    assert site.states(leader, follower) == "RUNNING RUNNING"
    site.cancel(leader)
    site.wait(60)
    assert not site.cluster.jobs


@pytest.mark.parametrize(("before", "after", "state"), [("", 1, "PENDING"), ("%1", 2, "RUNNING")])
def test_a_new_throttle_holds_for_an_ended_task_that_is_requeued(before, after, state):
    site = Site(nodes=1)
    array = site.run(array=parse_array(f"1-2{before}"))
    site.cancel(array + 1)
    site.do(c.UpdateJob(0, Target(array), array_limit=after, now_s=site.now_s))
    site.do(c.RequeueJob(0, Target(array + 1), now_s=site.now_s))
    site.wait(130)
    assert site.states(array, array + 1) == f"RUNNING {state}"


def test_a_job_that_ends_while_it_is_suspended_is_shown_with_the_time_that_it_has_run():
    site = Site()
    job_id = site.run()
    site.wait(60)
    site.do(c.SuspendJob(0, Target(job_id), now_s=site.now_s))
    site.wait(3600)
    site.cancel(job_id)
    assert used_s(site.job(job_id), site.now_s) == 60


class TestTop:
    def busy(self):
        site = Site()
        site.run(4)
        site.submit()
        return site

    def order_after_top(self, site, name):
        assert site.do(c.TopJobs(0, (parse_target(name),), now_s=site.now_s))
        return list(queue_order(site.cluster, site.now_s))

    def test_a_task_with_a_record_of_its_own_goes_first(self):
        site = self.busy()
        site.submit(array=parse_array("1-3"))
        site.do(c.UpdateJob(0, parse_target("3_2"), {"comment": "apart"}, now_s=site.now_s))
        assert self.order_after_top(site, "3_2")[0] == 4

    def test_also_when_the_last_task_runs(self):
        site = Site()
        site.run(4, array=parse_array("1-2"))
        site.do(c.RequeueJob(0, parse_target("1_1"), now_s=site.now_s))
        site.wait(130)
        site.submit(nice=-5)
        assert self.order_after_top(site, "1_1")[0] == 2

    def test_a_job_that_has_little_to_gain_passes_the_first_too(self):
        site = self.busy()
        second, third = site.submit(), site.submit()
        assert self.order_after_top(site, str(second)) == [second, 2, third]

    def test_all_parts_go_first(self):
        site = self.busy()
        parts = submit_parts(site)
        assert tuple(self.order_after_top(site, "3")[:2]) == parts


@pytest.mark.parametrize("name", ["{0}+1", "{1}"])
def test_a_later_part_that_waits_is_not_cancelled_by_either_of_its_names(name):
    site = Site()
    parts = submit_parts(site, begin_s=site.now_s + 600)
    cancel = c.KillJob(now_s=site.now_s, user_id=0, target=parse_target(name.format(*parts)))
    assert site.do(cancel).code.name == "NOT_WHOLE_HET_JOB"
    assert [site.states(each) for each in parts] == ["PENDING"] * 2
    site.do(cancel.with_(target=Target(parts[0])))
    assert [site.states(each) for each in parts] == ["CANCELLED"] * 2


@pytest.mark.parametrize("name", ["{0}+0", "{0}+1", "{1}"])
def test_no_part_is_suspended_or_resumed_alone(name):
    site = Site()
    parts = submit_parts(site)
    order = c.SuspendJob(0, parse_target(name.format(*parts)), False, now_s=site.now_s)
    assert site.do(order).code.name == "NOT_WHOLE_HET_JOB"
    assert [site.states(each) for each in parts] == ["RUNNING"] * 2
    site.do(order.with_(target=Target(parts[0])))
    assert site.do(order.with_(resumes=True)).code.name == "NOT_WHOLE_HET_JOB"
    assert [site.states(each) for each in parts] == ["SUSPENDED"] * 2


@pytest.mark.parametrize("name", ["{0}+1", "{1}"])
def test_a_job_is_not_requeued_by_the_name_of_a_further_part(name):
    site = Site()
    parts = submit_parts(site)
    order = c.RequeueJob(0, parse_target(name.format(*parts)), now_s=site.now_s)
    assert site.do(order).code.name == "NOT_HET_JOB_LEADER"
    assert site.states(*parts) == "RUNNING RUNNING"
    site.do(order.with_(target=Target(parts[0])))
    assert site.states(*parts) == "PENDING PENDING"

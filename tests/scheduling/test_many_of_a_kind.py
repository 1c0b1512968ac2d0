"""Queues in which many jobs have something in common, or each has something of its own: singletons, users under limits,
jobs on named nodes, licenses, victims. What one more of them costs does not grow with their number."""

from unittest.mock import Mock

import pytest

from flurm.core import commands as c
from flurm.core.jobs import dependents
from flurm.core.jobs.targets import Target
from flurm.core.places import licenses
from flurm.core.records.bits import as_mask
from flurm.core.records.jobs import Dependency
from flurm.core.records.registry import Association, User
from flurm.sched import screening, shapes
from tests.core.test_many_jobs import calls_of
from tests.core.world import World
from tests.scheduling.site import Site, spec_of

LIMITS = "AccountingStorageEnforce=limits"
SUSPENDING = (
    "PreemptType=preempt/partition_prio",
    "PreemptMode=SUSPEND,GANG",
    "PartitionName=hi Nodes=ALL PriorityTier=2",
)


def singletons(count):
    world = World()
    return world, [world.submit(name="chain", dependency="singleton") for _ in range(count)]


def test_one_more_singleton():
    def calls(count):
        world, _ = singletons(count)
        return calls_of(lambda: world.submit(name="chain", dependency="singleton"))

    assert calls(100) < calls(10) + 20


def test_a_singleton_that_ends_has_only_the_next_one_looked_at(monkeypatch):
    world, (first, second, third, *_) = singletons(10)
    monkeypatch.setattr(dependents, "waiting_reason", looked := Mock(wraps=dependents.waiting_reason))
    world.kill(first)
    assert [call.args[1].id for call in looked.call_args_list] == [second]
    assert (world.job(second).dependencies, world.job(third).dependencies) == ((), (Dependency("singleton"),))


def test_a_submission_under_a_limit_on_submissions_among_many_users():
    def calls(users):
        site = Site(LIMITS)
        site.limit("physics", grp_submit_jobs=users + 2)
        for uid in range(5000, 5000 + users):
            site.rows(User(f"u{uid}", uid), Association("here", "physics", f"u{uid}", id=uid))
        for uid in range(5000, 5000 + users):
            site.do(c.SubmitJob(spec_of(account="physics").with_(user_id=uid, user_name=f"u{uid}"), now_s=site.now_s))
        site.submit()
        made = calls_of(site.submit)
        assert len(site.cluster.pending) == users + 2 and site.submit().name == "ACCOUNTING_POLICY"
        return made

    assert calls(60) < 1.3 * calls(4)


def test_a_job_on_a_named_node():
    def calls(nodes):
        site = Site(nodes=nodes)
        site.run(required_nodes="n1")
        return calls_of(lambda: site.submit(required_nodes="n2"))

    assert calls(200) < 1.1 * calls(10)


def test_what_each_waiting_job_asks_for_is_worked_out_once_however_many_differ(monkeypatch):
    monkeypatch.setattr(screening._BLANKS, "_most", 4)
    site = Site(nodes=1, cpus=1)
    for minutes in range(10, 30):
        site.submit(minutes=minutes)
    site.wait()
    monkeypatch.setattr(shapes, "shape_of", lambda *_: pytest.fail("anew"))
    site.wait(1)


def test_many_kinds_of_licenses_in_use():
    def calls(kinds):
        site = Site("Licenses=" + ",".join(f"l{n}:1" for n in range(kinds)), nodes=1, cpus=kinds)
        for n in range(kinds):
            site.submit(licenses=f"l{n}", memory_per_node_mib=1)
        site.wait()
        waiting = site.submit(licenses="l0")
        site.wait()
        assert site.reason(waiting) == "Licenses"
        return calls_of(lambda: licenses.free(site.cluster))

    assert calls(80) < 2.2 * calls(40)


def test_jobs_that_are_suspended_already_are_not_tried_as_victims_for_each_further_job():
    def calls(suspended, more):
        site = Site(*SUSPENDING, nodes=20, cpus=4)
        for partition in ["debug"] * 80:
            site.submit(partition=partition)
        site.wait()
        for _ in range(suspended):
            site.submit(partition="hi")
        site.wait()
        urgent = [site.submit(partition="hi") for _ in range(more)]
        made = calls_of(site.wait)
        assert set(site.states(*urgent).split()) == {"RUNNING"}
        return made

    assert calls(60, 12) - calls(60, 4) < 1.5 * (calls(4, 12) - calls(4, 4))


def test_a_task_that_ends_has_only_those_looked_at_who_wait_for_it_or_for_all(monkeypatch):
    world = World()
    first = world.submit(array="1-9")
    second = world.submit(array="1-10", dependency=f"aftercorr:{first}")
    each = {task: world.submit(dependency=f"afterany:{first}_{task}") for task in range(1, 10)}
    two, whole = world.submit(dependency=f"afterany:{first}_1:{first}_5"), world.submit(dependency=f"afterany:{first}")
    for task in (1, 2, 3):
        world.kill(f"{first}_{task}")
    monkeypatch.setattr(dependents, "waiting_reason", looked := Mock(wraps=dependents.waiting_reason))
    world.kill(f"{first}_5")
    jobs = [call.args[1] for call in looked.call_args_list]
    assert {job.id for job in jobs if job.array is None} == {each[5], two, whole}
    assert {job.array.task_id for job in jobs if job.array} == {None, 5, 10}, "10 has no counterpart"
    assert not world.job(each[5]).dependencies and not world.job(two).dependencies and world.job(second).dependencies


def test_a_job_for_a_reservation():
    def calls(nodes):
        site = Site(nodes=nodes)
        site.reserve(node_count=2)
        site.submit(reservation="r")
        return calls_of(lambda: site.submit(reservation="r"))

    assert calls(200) < 1.1 * calls(10)


def test_tasks_that_wait_in_records_of_their_own_are_not_each_tried_in_every_pass():
    def calls(tasks):
        site = Site(nodes=1, cpus=1)
        running = site.run()
        array = site.submit(array=c.ArrayRequest(as_mask((1 << tasks) - 1)))
        site.do(
            c.UpdateJob(0, Target(array, tasks=as_mask((1 << tasks) - 2)), spec_changes={"nice": 5}, now_s=site.now_s)
        )
        site.wait()
        assert len(site.cluster.pending) == tasks
        made = calls_of(lambda: (site.submit(), site.wait()))
        site.cancel(running)
        assert len(site.cluster.active) == 1
        return made

    assert calls(110) - calls(10) < 100 * 40


def test_a_pass_spells_the_nodes_that_are_out_of_service_once_for_all_that_wait_for_them():
    def calls(nodes, kinds):
        site = Site(nodes=nodes, cpus=1)
        site.do(c.UpdateNode(now_s=site.now_s, user_id=0, names=f"n[1-{nodes}]", state="drain", reason="upgrade"))
        jobs = [site.submit(time_limit_min=minutes) for minutes in range(1, kinds + 1)]
        made = calls_of(site.wait)
        assert site.reason(jobs[-1]).startswith("ReqNodeNotAvail, UnavailableNodes:n[1-")
        return made

    assert calls(100, 12) - calls(100, 2) < 1.2 * (calls(4, 12) - calls(4, 2))

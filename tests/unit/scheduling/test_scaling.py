"""The cost of one more job does not grow with the size of the queue or cluster.

The tests cover singletons, users under limits, required nodes, licenses and preemption victims.
"""

from unittest.mock import Mock

import pytest

from flurm.core import commands as c
from flurm.core.jobs import dependents
from flurm.core.jobs.targets import Target
from flurm.core.records.bits import as_mask
from flurm.core.records.jobs import Dependency
from flurm.core.records.registry import Association, User
from flurm.core.select import licenses
from flurm.sched import eligibility, job_shapes
from tests.support.call_count import count_calls
from tests.support.core.world import World
from tests.support.scheduling.incremental import IncrementalDriver
from tests.support.scheduling.site import SchedulingSite, make_spec

ENFORCE_LIMITS = "AccountingStorageEnforce=limits"
SUSPEND_PREEMPTION = (
    "PreemptType=preempt/partition_prio",
    "PreemptMode=SUSPEND,GANG",
    "PartitionName=hi Nodes=ALL PriorityTier=2",
)


def world_with_singletons(count):
    world = World()
    return world, [world.submit(name="chain", dependency="singleton") for _ in range(count)]


def test_singleton_submit_cost_is_constant():
    def measure_calls(count):
        world, _ = world_with_singletons(count)
        return count_calls(lambda: world.submit(name="chain", dependency="singleton"))

    assert measure_calls(100) < measure_calls(10) + 20


def test_singleton_end_reevaluates_only_next_job(monkeypatch):
    world, (first, second, third, *_) = world_with_singletons(10)
    monkeypatch.setattr(dependents, "with_pending_reason", spy := Mock(wraps=dependents.with_pending_reason))
    world.kill(first)
    assert [call.args[1].id for call in spy.call_args_list] == [second]
    assert (world.job(second).dependencies, world.job(third).dependencies) == ((), (Dependency("singleton"),))


def test_submit_limit_cost_is_independent_of_user_count():
    def measure_calls(users):
        site = SchedulingSite(ENFORCE_LIMITS)
        site.set_limits("physics", grp_submit_jobs=users + 2)
        for uid in range(5000, 5000 + users):
            site.put_rows(User(f"u{uid}", uid), Association("here", "physics", f"u{uid}", id=uid))
        for uid in range(5000, 5000 + users):
            site.execute(
                c.SubmitJob(make_spec(account="physics").with_(user_id=uid, user_name=f"u{uid}"), now_s=site.now_s)
            )
        site.submit()
        call_count = count_calls(site.submit)
        assert len(site.cluster.pending) == users + 2 and site.submit().name == "ACCOUNTING_POLICY"
        return call_count

    assert measure_calls(60) < 1.3 * measure_calls(4)


def test_required_node_submit_cost_is_independent_of_node_count():
    def measure_calls(nodes):
        site = SchedulingSite(nodes=nodes)
        site.run(required_nodes="n1")
        return count_calls(lambda: site.submit(required_nodes="n2"))

    assert measure_calls(200) < 1.1 * measure_calls(10)


def test_job_shapes_are_computed_once_even_if_all_differ(monkeypatch):
    monkeypatch.setattr(eligibility._TEMPLATE_CACHE, "_max_size", 4)
    site = SchedulingSite(nodes=1, cpus=1)
    for minutes in range(10, 30):
        site.submit(minutes=minutes)
    site.wait()
    monkeypatch.setattr(job_shapes, "build_shape", lambda *_: pytest.fail("the shape was rebuilt"))
    site.wait(1)


def test_license_counting_is_linear_in_license_types():
    def measure_calls(kinds):
        site = SchedulingSite("Licenses=" + ",".join(f"l{n}:1" for n in range(kinds)), nodes=1, cpus=kinds)
        for n in range(kinds):
            site.submit(licenses=f"l{n}", memory_per_node_mib=1)
        site.wait()
        waiting = site.submit(licenses="l0")
        site.wait()
        assert site.reason(waiting) == "Licenses"
        return count_calls(lambda: licenses.free(site.cluster))

    assert measure_calls(80) < 2.2 * measure_calls(40)


def test_suspended_jobs_are_not_retested_as_victims():
    def measure_calls(suspended, new_jobs):
        site = SchedulingSite(*SUSPEND_PREEMPTION, nodes=20, cpus=4)
        for partition in ["debug"] * 80:
            site.submit(partition=partition)
        site.wait()
        for _ in range(suspended):
            site.submit(partition="hi")
        site.wait()
        urgent = [site.submit(partition="hi") for _ in range(new_jobs)]
        call_count = count_calls(site.wait)
        assert set(site.states(*urgent).split()) == {"RUNNING"}
        return call_count

    assert measure_calls(60, 12) - measure_calls(60, 4) < 1.5 * (measure_calls(4, 12) - measure_calls(4, 4))


def test_task_end_reevaluates_only_its_dependents(monkeypatch):
    world = World()
    first = world.submit(array="1-9")
    second = world.submit(array="1-10", dependency=f"aftercorr:{first}")
    dependent_by_task = {task: world.submit(dependency=f"afterany:{first}_{task}") for task in range(1, 10)}
    on_two_tasks, on_whole_array = (
        world.submit(dependency=f"afterany:{first}_1:{first}_5"),
        world.submit(dependency=f"afterany:{first}"),
    )
    for task in (1, 2, 3):
        world.kill(f"{first}_{task}")
    monkeypatch.setattr(dependents, "with_pending_reason", spy := Mock(wraps=dependents.with_pending_reason))
    world.kill(f"{first}_5")
    jobs = [call.args[1] for call in spy.call_args_list]
    assert {job.id for job in jobs if job.array is None} == {dependent_by_task[5], on_two_tasks, on_whole_array}
    assert {job.array.task_id for job in jobs if job.array} == {None, 5, 10}, "10 has no counterpart"
    assert (
        not world.job(dependent_by_task[5]).dependencies
        and not world.job(on_two_tasks).dependencies
        and world.job(second).dependencies
    )


def test_reservation_submit_cost_is_independent_of_node_count():
    def measure_calls(nodes):
        site = SchedulingSite(nodes=nodes)
        site.reserve(node_count=2)
        site.submit(reservation="r")
        return count_calls(lambda: site.submit(reservation="r"))

    assert measure_calls(200) < 1.1 * measure_calls(10)


def test_split_array_tasks_are_not_all_tested_every_cycle():
    def measure_calls(tasks):
        site = SchedulingSite("SchedulerParameters=bf_job_part_count_reserve=5", nodes=1, cpus=1)
        running = site.run()
        array = site.submit(array=c.ArrayRequest(as_mask((1 << tasks) - 1)))
        site.execute(
            c.UpdateJob(0, Target(array, tasks=as_mask((1 << tasks) - 2)), spec_changes={"nice": 5}, now_s=site.now_s)
        )
        (driver := IncrementalDriver(site)).settle()
        assert len(site.cluster.pending) == tasks
        call_count = count_calls(lambda: (site.submit(), driver.settle()))
        site.cancel(running)
        assert len(site.cluster.active) == 1
        return call_count

    assert measure_calls(120) - measure_calls(20) < 100


def test_unavailable_node_list_is_formatted_once_per_cycle():
    def measure_calls(nodes, kinds):
        site = SchedulingSite(nodes=nodes, cpus=1)
        site.execute(c.UpdateNode(now_s=site.now_s, user_id=0, names=f"n[1-{nodes}]", state="drain", reason="upgrade"))
        jobs = [site.submit(time_limit_min=minutes) for minutes in range(1, kinds + 1)]
        call_count = count_calls(site.wait)
        assert site.reason(jobs[-1]).startswith("ReqNodeNotAvail, UnavailableNodes:n[1-")
        return call_count

    assert measure_calls(100, 12) - measure_calls(100, 2) < 1.2 * (measure_calls(4, 12) - measure_calls(4, 2))

"""Console queries about jobs and nodes, on a cluster with virtual time."""

from types import SimpleNamespace

import pytest

from actors.health_checker import count_nodes_and_jobs
from flurm.console import calls
from flurm.console.refused import CallRefusedError
from flurm.controller.agent import node_rpcs
from flurm.controller.failure_tracker import FailureTracker
from flurm.controller.published import Published
from flurm.core.commands import RegisterNode, SubmitJob, SuspendJob, UpdateNode, UpdatePartition
from flurm.core.jobs.targets import Target, parse_array
from flurm.core.records.enums import NodeFlag
from flurm.core.records.gres import Device
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.record import UNLIMITED
from flurm.core.records.tables import put_node
from tests.support.power.site import CloudSite
from tests.support.scheduling.site import SchedulingSite, make_spec


def console(calls_class, site):
    """Instantiate one group of console calls on the site's current state."""
    published = Published()
    published.cluster = site.cluster
    env = SimpleNamespace(published=published, config=site.config, failures=FailureTracker(lambda: 0))
    return calls_class(SimpleNamespace(env=env, now_s=lambda: site.now_s))


def free_resources(site):
    resources = console(calls.NodeManagerCalls, site).available_resources()
    return [resources[name] for name in ("usable_nodes", "free_cpus", "free_memory_mib", "free_gpus")]


def test_array_task_id_is_not_parsed_as_plain_job_id():
    site = SchedulingSite()
    site.run(array=parse_array("1-6%1"))
    scheduler, jobs = console(calls.Scheduler, site), console(calls.JobManagerCalls, site)
    assert "1_[2-6%1] is pending because its job array is limited to 1 task" in scheduler.debug_job("1_5")
    assert scheduler.debug_job("1_1") == "Job 1_1 is not pending: it is RUNNING."
    assert scheduler.debug_job("1_9") == "There is no job 1_9."
    assert jobs.job("1_1").array.task_id == 1
    with pytest.raises(CallRefusedError, match="expected a job such as"):
        scheduler.debug_job("train")


def test_available_resources_exclude_specialized_ones_and_include_gpus():
    site = SchedulingSite(
        "GresTypes=gpu", "NodeName=g1 CPUs=4 RealMemory=900 MemSpecLimit=400 CoreSpecCount=1 Gres=gpu:2"
    )
    gpus = (Device("gpu", 0), Device("gpu", 1))
    site.execute(
        RegisterNode("g1", NodeFacts(cpus=4, sockets=4, real_memory_mib=900), (), reported_gres=gpus, now_s=site.now_s)
    )
    assert free_resources(site) == [3, 7, 2500, 2]
    site.run(tres_per_node="gres:gpu:1")
    assert free_resources(site) == [3, 6, 2400, 1]


def test_reserved_resources_are_unavailable_once_reservation_starts():
    site = SchedulingSite(nodes=3)
    site.reserve("work", in_s=600, flags="MAINT", nodes="n1")
    site.reserve("course", in_s=600, nodes="n2", core_counts=(1,))
    assert free_resources(site) == [3, 6, 3000, 0]
    site.wait(610)
    assert free_resources(site) == [2, 3, 2000, 0]
    rows = console(calls.NodeManagerCalls, site).list_nodes()
    assert [row["state"] for row in rows] == ["IDLE+MAINT", "IDLE+RESERVED", "IDLE"]


def test_node_reserved_by_backfill_is_listed_as_planned():
    site = SchedulingSite()
    job = site.job(site.submit()).with_(planned_nodes=1)
    site.cluster = site.cluster.with_(jobs={job.id: job}, planned={job.id})
    assert [row["state"] for row in console(calls.NodeManagerCalls, site).list_nodes()] == ["IDLE+PLANNED", "IDLE"]


def test_unresponsive_rebooting_node_is_reported_as_booting(monkeypatch):
    site, silent = SchedulingSite(), SimpleNamespace(done=False, error="refused")
    site.cluster = put_node(site.cluster, site.cluster.nodes["n1"].with_(flags=NodeFlag.REBOOT_ISSUED))
    monkeypatch.setattr(node_rpcs, "run_task", lambda *args: args[-1](silent))
    nodes = console(calls.NodeManagerCalls, site)
    assert ["booting" in nodes.register_test(name) for name in ("n1", "n2")] == [True, False]


def test_non_member_reports_error_instead_of_waiting_for_leader():
    with pytest.raises(CallRefusedError, match="is not a member of the cluster"):
        console(calls.ClusterCalls, SchedulingSite()).resume()


def test_future_nodes_are_neither_down_nor_asked_to_register():
    site = SchedulingSite("NodeName=f1 State=FUTURE")
    site.execute(UpdateNode(0, "f1", "future", now_s=site.now_s))
    nodes = console(calls.NodeManagerCalls, site)
    assert count_nodes_and_jobs(site.cluster)["nodes"] == {"total": 2, "up": 2, "down": 0}
    assert nodes.available_resources()["nodes"] == 2
    assert nodes.register_test("f1").startswith("f1 is a FUTURE node")


def test_elapsed_time_excludes_suspension():
    site = SchedulingSite()
    job_id = site.run()
    for resumes, time_s in ((False, 30), (True, 60)):
        site.wait(0 if resumes else 30)
        site.execute(SuspendJob(0, Target(job_id), resumes, now_s=site.now_s))
        site.wait(30)
        assert console(calls.JobManagerCalls, site).queue()[0]["time_s"] == time_s


def test_job_waiting_for_power_up_is_shown_as_configuring():
    site = CloudSite()
    job_id = site.allocate("c1")
    assert console(calls.JobManagerCalls, site).queue()[0]["state"] == "CONFIGURING"
    assert "is waiting for its allocated nodes to be powered up" in console(calls.Scheduler, site).debug_job(job_id)


def test_array_tasks_and_het_components_are_listed_with_scancel_ids():
    site = SchedulingSite()
    site.run(array=parse_array("1-6%1"))
    component = SubmitJob(make_spec(), now_s=site.now_s)
    site.execute(component.with_(other_components=(component,)))
    assert [row["id"] for row in console(calls.JobManagerCalls, site).list_jobs()] == ["3+1", "3", "1_1", "1_[2-6]"]


def test_debug_job_reports_partition_closed_to_user():
    site = SchedulingSite()
    job_id = site.submit()
    site.execute(UpdatePartition(0, "debug", changes={"root_only": True}, now_s=site.now_s))
    assert "does not allow its user" in console(calls.Scheduler, site).debug_job(job_id)


def test_unlimited_time_limit_is_not_shown_as_a_year():
    site = SchedulingSite()
    job_id = site.submit(minutes=UNLIMITED)
    assert "1 node, without a time limit." in console(calls.Scheduler, site).debug_job(job_id)


def test_pending_job_lists_all_its_partitions():
    site = SchedulingSite("PartitionName=long Nodes=ALL")
    site.submit(partitions=("debug", "long"))
    assert console(calls.JobManagerCalls, site).queue()[0]["partition"] == "debug,long"

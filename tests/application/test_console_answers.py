"""What the console tells of jobs and nodes, on a cluster of virtual time."""

from types import SimpleNamespace

import pytest

from actors.failures import Failures
from actors.health_checker import census
from actors.net import agent
from actors.published import Published
from flurm.console import names
from flurm.console.refused import Refused
from flurm.core.commands import RegisterNode, SubmitJob, SuspendJob, UpdateNode, UpdatePartition
from flurm.core.jobs.targets import Target, parse_array
from flurm.core.records.enums import NodeFlag
from flurm.core.records.gres import Device
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.record import UNLIMITED
from flurm.core.records.tables import put_node
from tests.power.site import Cloud
from tests.scheduling.site import Site, spec_of


def console(part, site):
    published = Published()
    published.cluster = site.cluster
    env = SimpleNamespace(published=published, config=site.config, failures=Failures(lambda: 0))
    return part(SimpleNamespace(env=env, now_s=lambda: site.now_s))


def free(site):
    found = console(names.NodeManagerCalls, site).available_resources()
    return [found[name] for name in ("usable_nodes", "free_cpus", "free_memory_mib", "free_gpus")]


def test_a_task_is_not_taken_for_the_job_with_its_digits():
    site = Site()
    site.run(array=parse_array("1-6%1"))
    scheduler, jobs = console(names.Scheduler, site), console(names.JobManagerCalls, site)
    assert "1_[2-6%1] is pending because its job array is limited to 1 task" in scheduler.debug_job("1_5")
    assert scheduler.debug_job("1_1") == "Job 1_1 is not pending: it is RUNNING."
    assert scheduler.debug_job("1_9") == "There is no job 1_9."
    assert jobs.job("1_1").array.task_id == 1
    with pytest.raises(Refused, match="expected a job such as"):
        scheduler.debug_job("train")


def test_what_a_node_keeps_for_itself_is_not_available_and_gpus_are():
    site = Site("GresTypes=gpu", "NodeName=g1 CPUs=4 RealMemory=900 MemSpecLimit=400 CoreSpecCount=1 Gres=gpu:2")
    cards = (Device("gpu", 0), Device("gpu", 1))
    site.do(RegisterNode("g1", NodeFacts(cpus=4, sockets=4, real_memory_mib=900), (), found=cards, now_s=site.now_s))
    assert free(site) == [3, 7, 2500, 2]
    site.run(tres_per_node="gres:gpu:1")
    assert free(site) == [3, 6, 2400, 1]


def test_what_is_reserved_is_not_available_from_when_it_begins():
    site = Site(nodes=3)
    site.reserve("work", in_s=600, flags="MAINT", nodes="n1")
    site.reserve("course", in_s=600, nodes="n2", core_counts=(1,))
    assert free(site) == [3, 6, 3000, 0]
    site.wait(610)
    assert free(site) == [2, 3, 2000, 0]
    listed = console(names.NodeManagerCalls, site).list_nodes()
    assert [row["state"] for row in listed] == ["IDLE+MAINT", "IDLE+RESERVED", "IDLE"]


def test_a_node_that_is_kept_for_a_waiting_job_is_listed_as_planned():
    site = Site()
    job = site.job(site.submit()).with_(planned_nodes=1)
    site.cluster = site.cluster.with_(jobs={job.id: job}, planned={job.id})
    assert [row["state"] for row in console(names.NodeManagerCalls, site).list_nodes()] == ["IDLE+PLANNED", "IDLE"]


def test_a_silent_node_that_was_told_to_reboot_is_said_to_be_booting(monkeypatch):
    site, silent = Site(), SimpleNamespace(done=False, error="refused")
    site.cluster = put_node(site.cluster, site.cluster.nodes["n1"].with_(flags=NodeFlag.REBOOT_ISSUED))
    monkeypatch.setattr(agent, "carry_out", lambda *words: words[-1](silent))
    nodes = console(names.NodeManagerCalls, site)
    assert ["booting" in nodes.register_test(name) for name in ("n1", "n2")] == [True, False]


def test_a_controller_that_is_no_member_says_so_rather_than_wait_for_a_leader():
    with pytest.raises(Refused, match="is not a member of the cluster"):
        console(names.ClusterCalls, Site()).resume()


def test_nodes_that_are_yet_to_come_are_neither_down_nor_asked_to_register():
    site = Site("NodeName=f1 State=FUTURE")
    site.do(UpdateNode(0, "f1", "future", now_s=site.now_s))
    nodes = console(names.NodeManagerCalls, site)
    assert census(site.cluster)["nodes"] == {"total": 2, "up": 2, "down": 0}
    assert nodes.available_resources()["nodes"] == 2
    assert nodes.register_test("f1").startswith("f1 is a FUTURE node")


def test_the_time_of_a_job_stands_still_while_it_is_suspended():
    site = Site()
    job_id = site.run()
    for resumes, time_s in ((False, 30), (True, 60)):
        site.wait(0 if resumes else 30)
        site.do(SuspendJob(0, Target(job_id), resumes, now_s=site.now_s))
        site.wait(30)
        assert console(names.JobManagerCalls, site).queue()[0]["time_s"] == time_s


def test_a_job_that_waits_for_its_nodes_to_come_is_not_said_to_run():
    site = Cloud()
    job_id = site.place("c1")
    assert console(names.JobManagerCalls, site).queue()[0]["state"] == "CONFIGURING"
    assert "is waiting for its allocated nodes to be powered up" in console(names.Scheduler, site).debug_job(job_id)


def test_tasks_and_parts_are_listed_by_the_names_that_scancel_takes():
    site = Site()
    site.run(array=parse_array("1-6%1"))
    part = SubmitJob(spec_of(), now_s=site.now_s)
    site.do(part.with_(followers=(part,)))
    assert [row["id"] for row in console(names.JobManagerCalls, site).list_jobs()] == ["3+1", "3", "1_1", "1_[2-6]"]


def test_a_job_whose_partition_was_closed_to_its_user_is_not_said_to_start():
    site = Site()
    job_id = site.submit()
    site.do(UpdatePartition(0, "debug", changes={"root_only": True}, now_s=site.now_s))
    assert "does not allow its user" in console(names.Scheduler, site).debug_job(job_id)


def test_no_time_limit_is_not_told_as_a_year():
    site = Site()
    job_id = site.submit(minutes=UNLIMITED)
    assert "1 node, without a time limit." in console(names.Scheduler, site).debug_job(job_id)


def test_a_job_is_listed_with_all_partitions_that_it_waits_in():
    site = Site("PartitionName=long Nodes=ALL")
    site.submit(partitions=("debug", "long"))
    assert console(names.JobManagerCalls, site).queue()[0]["partition"] == "debug,long"

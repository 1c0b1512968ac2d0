"""Tests for objects that are deleted, or recreated under the same name, while still referenced."""

import pytest

from flurm.accounting.events import events_for_change
from flurm.bridge import configure
from flurm.bridge.context import LocalNameResolver
from flurm.bridge.info.jobs import job_info
from flurm.bridge.info.resources import job_resources
from flurm.bridge.info.steps import build_allocation_record
from flurm.bridge.jobs.script_environment import build_script_request
from flurm.bridge.nodes.credentials import job_credential
from flurm.core import commands as c
from flurm.core.change_set import apply_tracked
from flurm.core.effects import Done, StepCreated
from flurm.core.jobs.targets import Target
from flurm.core.nodes.numbering import renumber_nodes
from flurm.core.policy.usage import subtree_usage
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.gres import Device
from flurm.core.records.jobs import ProgramRun
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import CPU, User
from flurm.core.records.reservations import ReservationRequest
from flurm.core.records.steps import StepSpec
from protocol.constants import DbdMessageType as Dbd
from protocol.hostlist import expand
from protocol.versions import NEWEST
from tests.support.core.world import ALICE, World, rejection_code
from tests.support.resources.gpu_site import GpuSite
from tests.support.scheduling.site import (
    SCRON_ENABLED,
    UPDATE_CRONTAB,
    SchedulingSite,
    crontab_request,
    load_config,
    make_spec,
)


def purge(world, *ids):
    world.do(c.PurgeJobs(now_s=world.now_s, ids=ids))


@pytest.mark.parametrize(
    ("kind", "status", "starts"),
    [("afterok", 0, True), ("afterok", 256, False), ("afternotok", 0, False), ("afternotok", 256, True)],
)
def test_held_job_remembers_outcome_of_purged_dependency(kind, status, starts):
    world = World()
    first = world.start()
    held = world.submit(dependency=f"{kind}:{first}", hold=True)
    world.end(first, status)
    purge(world, first)
    assert world.job(held).reason is Reason.HELD_USER and world.schedule() == []
    world.update(held, priority=UNLIMITED)
    assert world.schedule() == [held] * starts


def test_held_tasks_remember_outcome_of_purged_counterparts():
    world = World()
    first = world.submit(array="1-2")
    tasks = {world.job(job_id).array.task_id: job_id for job_id in world.schedule()}
    held = world.submit(array="1-2", dependency=f"aftercorr:{first}", hold=True)
    world.end(tasks[1], 256)
    world.end(tasks[2])
    purge(world, *tasks.values())
    world.update(held, priority=UNLIMITED)
    assert [world.job(job_id).array.task_id for job_id in world.schedule()] == [2]


def test_job_id_with_dependents_is_not_reused():
    world = World(settings=Settings(max_job_id=3))
    failed = world.start()
    waiting = world.submit(dependency=f"afterok:{failed}")
    world.end(failed, 256)
    purge(world, failed)
    for _ in range(2):
        world.end(other := world.start())
        purge(world, other)
    assert world.job(waiting).reason is Reason.DEPENDENCY_NEVER_SATISFIED


def reconfigure(site, *lines, **size):
    assert (
        site.execute(
            configure.build_configure_command(load_config(*lines, **size), now_s=site.now_s, keep_changes=False)
        )
        == Done()
    )
    site.wait()


def delete_partition(site, name):
    return site.execute(c.DeletePartition(0, name, now_s=site.now_s))


def requeue(site, job_id):
    return site.execute(c.RequeueJob(0, Target(job_id), now_s=site.now_s))


def test_requeue_drops_deleted_partition():
    site = SchedulingSite("PartitionName=old Nodes=n1 PriorityTier=2")
    job = site.run(partitions=("old", "debug"))
    site.wait(600)
    delete_partition(site, "old")
    requeue(site, job)
    assert (site.job(job).partition, site.job(job).spec.partitions) == ("debug", ("debug",))


def test_partition_listed_but_unused_by_running_job_can_be_deleted():
    site = SchedulingSite("PartitionName=old Nodes=n1")
    job = site.run(partitions=("old", "debug"), required_nodes="n2")
    assert rejection_code(delete_partition(site, "debug")) is Refusal.PARTITION_IN_USE
    assert delete_partition(site, "old") == Done()
    assert site.job(job).spec.partitions == ("debug",)


def test_running_job_can_be_updated_after_other_partition_is_removed():
    site = SchedulingSite("PartitionName=old Nodes=n1")
    job = site.run(partitions=("old", "debug"), required_nodes="n2")
    reconfigure(site)
    assert site.execute(c.UpdateJob(0, Target(job), spec_changes={"qos": "normal"}, now_s=site.now_s)) == Done()


def test_hetjob_is_not_requeued_if_component_partition_is_deleted():
    site = SchedulingSite("PartitionName=old Nodes=n1")
    site.execute(
        c.SubmitJob(make_spec(), other_components=(c.SubmitJob(make_spec(partition="old"), now_s=0),), now_s=site.now_s)
    )
    site.wait(600)
    delete_partition(site, "old")
    requeue(site, 1)
    assert not site.cluster.pending


def test_partition_with_reservation_cannot_be_deleted():
    site = SchedulingSite("PartitionName=old Nodes=n1")
    site.reserve(nodes="ALL", flags="PART_NODES", plain={"partition": "old"})
    assert rejection_code(delete_partition(site, "old")) is Refusal.PARTITION_IN_USE


def test_reservation_keeps_nodes_when_partition_is_removed():
    site = SchedulingSite("PartitionName=old Nodes=n1")
    site.reserve(nodes="ALL", flags="PART_NODES", plain={"partition": "old"})
    reconfigure(site)
    assert site.cluster.reservations["r"].nodes == ("n1",)


def test_job_is_not_ended_by_new_reservation_with_same_name():
    site = SchedulingSite()
    site.reserve(minutes=5, nodes="n1", flags="FLEX")
    job = site.run(1, 600, reservation="r")
    site.wait(400)
    site.reserve(minutes=5, nodes="n2")
    site.wait(400)
    assert site.states(job) == "RUNNING"


def test_accounting_keeps_reservation_of_job_that_outlives_it():
    site = SchedulingSite()
    site.reserve(minutes=5, nodes="n1", flags="FLEX")
    site.run(1, 600, reservation="r")
    change = apply_tracked(site.cluster, c.ReservationTick({"r": 0}, now_s=site.now_s + 400))
    assert not change.outcome.cluster.reservations
    assert Dbd.DBD_JOB_START not in [kind for kind, _ in events_for_change(change, str.encode)]


def accrue_usage(site):
    """Run one of Alice's jobs for ten minutes and return the (association, QOS) that were charged."""
    site.add_qos("high")
    site.run(qos="high")
    site.wait(600)
    return site.cluster.registry.association("here", "physics", "alice"), site.cluster.registry.qos["high"]


def test_recreated_association_starts_at_zero_and_account_keeps_usage():
    site = SchedulingSite("PriorityDecayHalfLife=0", "PriorityUsageResetPeriod=NONE")
    association, qos = accrue_usage(site)
    site.put_rows(association.with_(deleted=True), qos.with_(deleted=True))
    site.put_rows(association, qos)
    cpu_usage = {assoc_id: usage[CPU] for assoc_id, usage in subtree_usage(site.cluster).items()}
    assert cpu_usage == {1: 600, 3: 600} and qos.id not in site.cluster.qos_usage


def test_usage_of_deleted_account_stays_with_parent():
    site = SchedulingSite("PriorityDecayHalfLife=0", "PriorityUsageResetPeriod=NONE")
    association, _ = accrue_usage(site)
    site.put_rows(
        association.with_(deleted=True), site.cluster.registry.association("here", "physics").with_(deleted=True)
    )
    assert {assoc_id: usage[CPU] for assoc_id, usage in subtree_usage(site.cluster).items()} == {1: 600}


def test_renamed_user_keeps_usage():
    site = SchedulingSite()
    association, _ = accrue_usage(site)
    site.put_rows(association.with_(deleted=True), User("alicia", ALICE), association.with_(user="alicia"))
    assert association.id in site.cluster.usage


def test_pending_job_starts_after_user_is_renamed():
    site = SchedulingSite("AccountingStorageEnforce=associations")
    job, registry = site.submit(), site.cluster.registry
    user, association = registry.users["alice"], registry.association("here", "physics", "alice")
    site.put_rows(
        User("alice", deleted=True),
        association.with_(deleted=True),
        user.with_(name="ali"),
        association.with_(user="ali"),
    )
    assert site.states(job) == "RUNNING"


def test_deleting_cluster_from_accounting_does_not_bypass_limits():
    site = SchedulingSite("AccountingStorageEnforce=limits")
    job, registry = site.submit(), site.cluster.registry
    site.put_rows(*(row.with_(deleted=True) for row in (*registry.associations.values(), registry.sites["here"])))
    assert site.submit() is Refusal.INVALID_ACCOUNT and site.reason(job) is Reason.INVALID_ACCOUNT


def reported_cpus(site, job_id):
    """Return a job's CPUs per node as given in its credential, allocation response and job details."""
    cluster, job = site.cluster, site.job(job_id)
    body = job_credential(job, cluster, site.now_s, version=NEWEST, step_id=0, step_nodes="")
    response, details = build_allocation_record(cluster, job, LocalNameResolver()), job_resources(cluster, job, 0)
    pairs = (
        (body.job_hostlist, body.cpu_array), (response.node_list, response.cpus_per_node), (details.nodes, details.cpus)
    )  # fmt: skip
    return [dict(zip(expand(names), cpus, strict=True)) for names, cpus in pairs]


def test_cpus_per_node_survive_node_renumbering():
    site = SchedulingSite()
    job = site.run(3)
    site.cluster = renumber_nodes(site.cluster, ["n2", "n1"])
    assert reported_cpus(site, job) == [{"n1": 2, "n2": 1}] * 3


def test_cpus_per_node_are_correct_when_batch_host_is_last():
    site = SchedulingSite("NodeName=x1 CPUs=1 RealMemory=1000 Features=big", nodes=1)
    job = site.run(3, features="[big*1]", batch_features="big")
    assert site.job(job).batch_host == "x1" and reported_cpus(site, job) == [{"n1": 2, "x1": 1}] * 3


def test_finished_job_reports_remaining_node_after_deletion():
    site = SchedulingSite()
    job = site.run(3)
    site.wait(600)
    site.execute(c.DeleteNodes(0, "n1", now_s=site.now_s))
    details = job_resources(site.cluster, site.job(job), 0)
    assert (details.nodes, details.cpus) == ("n2", [1])


def test_crontab_entry_continues_in_remaining_partition():
    site = SchedulingSite(SCRON_ENABLED, "PartitionName=old Nodes=n1 PriorityTier=2")
    (job,) = site.send_rpc(UPDATE_CRONTAB, crontab_request("#SCRON -p old,debug\n* * * * * true\n")).job_ids
    site.wait(60)
    reconfigure(site, SCRON_ENABLED)
    site.wait(60)
    assert (site.states(job), site.job(job).partition) == ("RUNNING", "debug")


def site_with_scratch(kind):
    return GpuSite(gres=f"Gres=scratch:{kind}:100", detected=(Device("scratch", type=kind, count=100),))


def test_allocated_gres_is_not_reallocated_after_type_change():
    site = site_with_scratch("disk")
    first = site.run_gres("scratch:60", 1, 5)
    site.execute(c.UpdateNode(0, "g1", changes={"gres": "scratch:ssd:100"}, now_s=site.now_s))
    site.register("g1", (Device("scratch", type="ssd", count=100),))
    too_large, fits = site.run_gres("scratch:41", 1, 5), site.run_gres("scratch:40", 1, 5)
    assert site.states(first, too_large, fits) == "RUNNING PENDING RUNNING"
    site.wait(300)
    assert site.states(too_large) == "RUNNING"


def change_reservation(site, **fields):
    return site.execute(c.SetReservation(0, "r", ReservationRequest(**fields), now_s=site.now_s))


def test_reservation_with_removed_license_can_change_but_not_add_more():
    site = SchedulingSite("Licenses=matlab:2")
    site.reserve(nodes="n1", plain={"licenses": "matlab:1"})
    reconfigure(site)
    assert change_reservation(site, longer_s=600) == change_reservation(site, nodes="n2") == Done()
    assert rejection_code(change_reservation(site, plain={"licenses": "matlab:2"})) is Refusal.INVALID_LICENSES


def test_removed_license_does_not_hide_conflict_on_extension():
    site = SchedulingSite("Licenses=matlab:2,old:1")
    site.reserve(nodes="n1", plain={"licenses": "matlab:2,old:1"})
    site.reserve("later", 7200, nodes="n2", plain={"licenses": "matlab:1"})
    reconfigure(site, "Licenses=matlab:2")
    assert rejection_code(change_reservation(site, longer_s=7200)) is Refusal.INVALID_LICENSES


def test_removed_license_does_not_block_reserving_another():
    site = SchedulingSite("Licenses=matlab:2,old:1")
    site.reserve(nodes="n1", plain={"licenses": "old:1"})
    reconfigure(site, "Licenses=matlab:2")
    site.reserve("next", nodes="n2", plain={"licenses": "matlab:1"})
    assert "next" in site.cluster.reservations


def test_reservation_with_removed_feature_can_be_extended():
    site = SchedulingSite("NodeName=x1 Features=big")
    site.reserve(node_count=1, plain={"features": "big"})
    reconfigure(site, "NodeName=x1")
    assert change_reservation(site, longer_s=600) == Done()
    assert rejection_code(change_reservation(site, node_count=2)) is Refusal.INVALID_FEATURE


def test_prolog_node_list_matches_order_of_cpu_counts():
    site = SchedulingSite("NodeName=x1 CPUs=1 RealMemory=1000 Features=big", nodes=1)
    job = site.job(site.run(3, features="[big*1]", batch_features="big"))
    env = build_script_request(ProgramRun(1, "prolog", ("/prolog",), job=job), 0, site.cluster, site.config)["env"]
    assert (env["SLURM_JOB_NODELIST"], env["SLURM_JOB_CPUS_PER_NODE"]) == ("n1,x1", "2,1")


def test_epilog_gets_original_nodes_after_renumbering():
    site = SchedulingSite(nodes=3)
    job = site.job(site.run(3, required_nodes="n[2-3]", min_nodes=2))
    site.execute(c.DeleteNodes(0, "n1", now_s=site.now_s))
    env = build_script_request(ProgramRun(1, "epilog", ("/epilog",), job=job), 0, site.cluster, site.config)["env"]
    assert env["SLURM_JOB_NODELIST"] == "n[2-3]"


@pytest.mark.parametrize("deleted", ["n1", "n[1-2]"])
def test_finished_job_keeps_its_size_after_nodes_are_deleted(deleted):
    site = SchedulingSite(nodes=3)
    job = site.run(3)
    site.wait(600)
    site.execute(c.DeleteNodes(0, deleted, now_s=site.now_s))
    info = job_info(site.cluster, site.job(job), NEWEST, 0, str)
    assert (info.num_nodes, info.num_cpus, info.tres_alloc_str) == (2, 3, "cpu=3,mem=300M,node=2,billing=3")


@pytest.mark.parametrize("memory", [{"memory_per_node_mib": 800}, {"memory_per_cpu_mib": 800}])
def test_running_job_is_allocated_memory_when_it_becomes_consumable(memory):
    site = SchedulingSite("SelectTypeParameters=CR_Core", nodes=1)
    first = site.run(**memory)
    reconfigure(site, nodes=1)
    assert isinstance(site.execute(c.CreateStep(ALICE, first, StepSpec(**memory), now_s=site.now_s)), StepCreated)
    second = site.run(**memory)
    assert site.states(second) == "PENDING"
    site.wait(1200)
    assert site.states(second) == "COMPLETED" and site.cluster.nodes["n1"].used.memory_mib == 0


def test_job_keeps_gpus_removed_from_node_config():
    site = GpuSite()
    first = site.run_gres("gpu:3", 1, 5)
    assert site.execute(c.UpdateNode(0, "g1", changes={"gres": "gpu:a:1"}, now_s=site.now_s)) == Done()
    second = site.run_gres("gpu:1")
    assert (site.states(first, second), site.gres_indexes(first)) == ("RUNNING PENDING", [0, 1, 2])
    site.wait(330)
    assert site.gres_indexes(second) == [0]


def test_counted_feature_does_not_narrow_node_range():
    site = SchedulingSite("NodeName=x RealMemory=1000 Feature=big")
    job = site.run(features="big*1", min_nodes=1, max_nodes=3, num_tasks=None)
    assert site.job(job).node_names == ("n1", "n2", "x")

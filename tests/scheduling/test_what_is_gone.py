"""What is removed, or removed and made again under its name, while something still refers to it."""

import pytest

from flurm.accounting.chronicle import reports_of
from flurm.bridge import configure
from flurm.bridge.context import HostNames
from flurm.bridge.jobs.programs import order_of
from flurm.bridge.nodes.credentials import credential_of
from flurm.bridge.shown.jobs import job_info
from flurm.bridge.shown.resources import job_resources
from flurm.bridge.shown.steps import allocation
from flurm.core import commands as c
from flurm.core.effects import Done, StepCreated
from flurm.core.jobs.targets import Target
from flurm.core.nodes.numbering import renumbered
from flurm.core.policy.usage import rolled_up
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.gres import Device
from flurm.core.records.jobs import ProgramRun
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import CPU, User
from flurm.core.records.reservations import Wish
from flurm.core.records.steps import StepSpec
from flurm.core.watching import watched
from protocol.constants import DbdMessageType as Dbd
from protocol.hostlist import expand
from protocol.versions import NEWEST
from tests.core.world import ALICE, World, code
from tests.resources.gpu_site import GpuSite
from tests.scheduling.site import Site, config_of, spec_of
from tests.scheduling.test_crontabs import ON, WRITE, crontab


def forget(world, *ids):
    world.do(c.PurgeJobs(now_s=world.now_s, ids=ids))


@pytest.mark.parametrize(
    ("kind", "status", "starts"),
    [("afterok", 0, True), ("afterok", 256, False), ("afternotok", 0, False), ("afternotok", 256, True)],
)
def test_a_held_job_knows_how_one_has_ended_that_is_forgotten_before_its_release(kind, status, starts):
    world = World()
    first = world.start()
    held = world.submit(dependency=f"{kind}:{first}", hold=True)
    world.end(first, status)
    forget(world, first)
    assert world.job(held).reason is Reason.HELD_USER and world.schedule() == []
    world.update(held, priority=UNLIMITED)
    assert world.schedule() == [held] * starts


def test_each_held_task_knows_how_its_forgotten_counterpart_has_ended():
    world = World()
    first = world.submit(array="1-2")
    tasks = {world.job(each).array.task_id: each for each in world.schedule()}
    held = world.submit(array="1-2", dependency=f"aftercorr:{first}", hold=True)
    world.end(tasks[1], 256)
    world.end(tasks[2])
    forget(world, *tasks.values())
    world.update(held, priority=UNLIMITED)
    assert [world.job(each).array.task_id for each in world.schedule()] == [2]


def test_an_id_that_a_job_still_waits_for_is_not_given_again():
    world = World(settings=Settings(max_job_id=3))
    failed = world.start()
    waiting = world.submit(dependency=f"afterok:{failed}")
    world.end(failed, 256)
    forget(world, failed)
    for _ in range(2):
        world.end(other := world.start())
        forget(world, other)
    assert world.job(waiting).reason is Reason.DEPENDENCY_NEVER_SATISFIED


def reconfigure(site, *lines, **size):
    assert site.do(configure.command(config_of(*lines, **size), now_s=site.now_s, keep_changes=False)) == Done()
    site.wait()


def delete_partition(site, name):
    return site.do(c.DeletePartition(0, name, now_s=site.now_s))


def requeue(site, job_id):
    return site.do(c.RequeueJob(0, Target(job_id), now_s=site.now_s))


def test_a_job_is_requeued_into_those_of_its_partitions_that_are_left():
    site = Site("PartitionName=old Nodes=n1 PriorityTier=2")
    job = site.run(partitions=("old", "debug"))
    site.wait(600)
    delete_partition(site, "old")
    requeue(site, job)
    assert (site.job(job).partition, site.job(job).spec.partitions) == ("debug", ("debug",))


def test_a_partition_that_a_running_job_has_only_listed_can_be_deleted():
    site = Site("PartitionName=old Nodes=n1")
    job = site.run(partitions=("old", "debug"), required_nodes="n2")
    assert code(delete_partition(site, "debug")) is Refusal.PARTITION_IN_USE
    assert delete_partition(site, "old") == Done()
    assert site.job(job).spec.partitions == ("debug",)


def test_a_running_job_can_be_changed_when_another_of_its_partitions_is_gone():
    site = Site("PartitionName=old Nodes=n1")
    job = site.run(partitions=("old", "debug"), required_nodes="n2")
    reconfigure(site)
    assert site.do(c.UpdateJob(0, Target(job), spec_changes={"qos": "normal"}, now_s=site.now_s)) == Done()


def test_a_heterogeneous_job_is_not_requeued_when_the_partition_of_a_part_is_gone():
    site = Site("PartitionName=old Nodes=n1")
    site.do(c.SubmitJob(spec_of(), followers=(c.SubmitJob(spec_of(partition="old"), now_s=0),), now_s=site.now_s))
    site.wait(600)
    delete_partition(site, "old")
    requeue(site, 1)
    assert not site.cluster.pending


def test_a_partition_that_a_reservation_is_in_is_not_deleted():
    site = Site("PartitionName=old Nodes=n1")
    site.reserve(nodes="ALL", flags="PART_NODES", plain={"partition": "old"})
    assert code(delete_partition(site, "old")) is Refusal.PARTITION_IN_USE


def test_a_reservation_does_not_take_all_nodes_when_its_partition_leaves_the_configuration():
    site = Site("PartitionName=old Nodes=n1")
    site.reserve(nodes="ALL", flags="PART_NODES", plain={"partition": "old"})
    reconfigure(site)
    assert site.cluster.reservations["r"].nodes == ("n1",)


def test_a_job_that_outlives_its_reservation_does_not_end_with_the_next_of_that_name():
    site = Site()
    site.reserve(minutes=5, nodes="n1", flags="FLEX")
    job = site.run(1, 600, reservation="r")
    site.wait(400)
    site.reserve(minutes=5, nodes="n2")
    site.wait(400)
    assert site.states(job) == "RUNNING"


def test_the_history_keeps_the_reservation_that_a_job_has_outlived():
    site = Site()
    site.reserve(minutes=5, nodes="n1", flags="FLEX")
    site.run(1, 600, reservation="r")
    change = watched(site.cluster, c.TendReservations({"r": 0}, now_s=site.now_s + 400))
    assert not change.outcome.cluster.reservations
    assert Dbd.DBD_JOB_START not in [kind for kind, _ in reports_of(change, str.encode)]


def with_a_bill(site):
    site.qos("high")
    site.run(qos="high")
    site.wait(600)
    return site.cluster.registry.association("here", "physics", "alice"), site.cluster.registry.qos["high"]


def test_who_is_added_again_begins_without_usage_and_his_account_keeps_it():
    site = Site("PriorityDecayHalfLife=0", "PriorityUsageResetPeriod=NONE")
    hers, qos = with_a_bill(site)
    site.rows(hers.with_(deleted=True), qos.with_(deleted=True))
    site.rows(hers, qos)
    bills = {own: bill[CPU] for own, bill in rolled_up(site.cluster).items()}
    assert bills == {1: 600, 3: 600} and qos.id not in site.cluster.qos_usage


def test_the_usage_of_an_account_that_is_removed_stays_above_it():
    site = Site("PriorityDecayHalfLife=0", "PriorityUsageResetPeriod=NONE")
    hers, _ = with_a_bill(site)
    site.rows(hers.with_(deleted=True), site.cluster.registry.association("here", "physics").with_(deleted=True))
    assert {own: bill[CPU] for own, bill in rolled_up(site.cluster).items()} == {1: 600}


def test_a_user_who_is_renamed_keeps_his_usage():
    site = Site()
    hers, _ = with_a_bill(site)
    site.rows(hers.with_(deleted=True), User("alicia", ALICE), hers.with_(user="alicia"))
    assert hers.id in site.cluster.usage


def test_a_waiting_job_starts_though_its_user_is_renamed():
    site = Site("AccountingStorageEnforce=associations")
    job, registry = site.submit(), site.cluster.registry
    her, hers = registry.users["alice"], registry.association("here", "physics", "alice")
    site.rows(User("alice", deleted=True), hers.with_(deleted=True), her.with_(name="ali"), hers.with_(user="ali"))
    assert site.states(job) == "RUNNING"


def test_nobody_runs_free_of_limits_once_the_cluster_is_deleted_from_the_accounts():
    site = Site("AccountingStorageEnforce=limits")
    job, registry = site.submit(), site.cluster.registry
    site.rows(*(row.with_(deleted=True) for row in (*registry.associations.values(), registry.sites["here"])))
    assert site.submit() is Refusal.INVALID_ACCOUNT and site.reason(job) is Reason.INVALID_ACCOUNT


def cpus_as_told(site, job_id):
    """By node: in a credential, an allocation, and the details of a job."""
    cluster, job = site.cluster, site.job(job_id)
    body = credential_of(job, cluster, site.now_s, version=NEWEST, step_id=0, step_nodes="")
    given, details = allocation(cluster, job, HostNames()), job_resources(cluster, job, 0)
    pairs = (
        (body.job_hostlist, body.cpu_array), (given.node_list, given.cpus_per_node), (details.nodes, details.cpus)
    )  # fmt: skip
    return [dict(zip(expand(names), cpus, strict=True)) for names, cpus in pairs]


def test_a_job_has_the_same_cpus_on_each_node_when_the_order_of_nodes_changes():
    site = Site()
    job = site.run(3)
    site.cluster = renumbered(site.cluster, ["n2", "n1"])
    assert cpus_as_told(site, job) == [{"n1": 2, "n2": 1}] * 3


def test_a_job_has_its_cpus_on_each_node_when_its_script_runs_on_the_last():
    site = Site("NodeName=x1 CPUs=1 RealMemory=1000 Features=big", nodes=1)
    job = site.run(3, features="[big*1]", batch_features="big")
    assert site.job(job).batch_host == "x1" and cpus_as_told(site, job) == [{"n1": 2, "x1": 1}] * 3


def test_an_ended_job_shows_of_a_node_what_it_had_there_when_another_is_deleted():
    site = Site()
    job = site.run(3)
    site.wait(600)
    site.do(c.DeleteNodes(0, "n1", now_s=site.now_s))
    details = job_resources(site.cluster, site.job(job), 0)
    assert (details.nodes, details.cpus) == ("n2", [1])


def test_an_entry_of_a_crontab_goes_on_in_the_partition_that_is_left():
    site = Site(ON, "PartitionName=old Nodes=n1 PriorityTier=2")
    (job,) = site.ask(WRITE, crontab("#SCRON -p old,debug\n* * * * * true\n")).job_ids
    site.wait(60)
    reconfigure(site, ON)
    site.wait(60)
    assert (site.states(job), site.job(job).partition) == ("RUNNING", "debug")


def with_scratch(kind):
    return GpuSite(gres=f"Gres=scratch:{kind}:100", found=(Device("scratch", type=kind, count=100),))


def test_what_jobs_hold_of_a_counted_resource_is_not_given_again_under_another_type():
    site = with_scratch("disk")
    first = site.gres("scratch:60", 1, 5)
    site.do(c.UpdateNode(0, "g1", changes={"gres": "scratch:ssd:100"}, now_s=site.now_s))
    site.register("g1", (Device("scratch", type="ssd", count=100),))
    more, rest = site.gres("scratch:41", 1, 5), site.gres("scratch:40", 1, 5)
    assert site.states(first, more, rest) == "RUNNING PENDING RUNNING"
    site.wait(300)
    assert site.states(more) == "RUNNING"


def change_reservation(site, **wish):
    return site.do(c.Reserve(0, "r", Wish(**wish), now_s=site.now_s))


def test_a_reservation_whose_license_is_gone_can_be_changed_but_gets_no_more_of_it():
    site = Site("Licenses=matlab:2")
    site.reserve(nodes="n1", plain={"licenses": "matlab:1"})
    reconfigure(site)
    assert change_reservation(site, longer_s=600) == change_reservation(site, nodes="n2") == Done()
    assert code(change_reservation(site, plain={"licenses": "matlab:2"})) is Refusal.INVALID_LICENSES


def test_a_reservation_that_lacks_a_license_is_not_stretched_into_what_another_has():
    site = Site("Licenses=matlab:2,old:1")
    site.reserve(nodes="n1", plain={"licenses": "matlab:2,old:1"})
    site.reserve("later", 7200, nodes="n2", plain={"licenses": "matlab:1"})
    reconfigure(site, "Licenses=matlab:2")
    assert code(change_reservation(site, longer_s=7200)) is Refusal.INVALID_LICENSES


def test_a_license_that_is_gone_keeps_nobody_from_reserving_another():
    site = Site("Licenses=matlab:2,old:1")
    site.reserve(nodes="n1", plain={"licenses": "old:1"})
    reconfigure(site, "Licenses=matlab:2")
    site.reserve("next", nodes="n2", plain={"licenses": "matlab:1"})
    assert "next" in site.cluster.reservations


def test_a_reservation_whose_feature_is_gone_can_be_changed():
    site = Site("NodeName=x1 Features=big")
    site.reserve(node_count=1, plain={"features": "big"})
    reconfigure(site, "NodeName=x1")
    assert change_reservation(site, longer_s=600) == Done()
    assert code(change_reservation(site, node_count=2)) is Refusal.INVALID_FEATURE


def test_programs_around_a_job_are_told_its_nodes_in_the_order_of_their_cpus():
    site = Site("NodeName=x1 CPUs=1 RealMemory=1000 Features=big", nodes=1)
    job = site.job(site.run(3, features="[big*1]", batch_features="big"))
    told = order_of(ProgramRun(1, "prolog", ("/prolog",), job=job), 0, site.cluster, site.config)["env"]
    assert (told["SLURM_JOB_NODELIST"], told["SLURM_JOB_CPUS_PER_NODE"]) == ("n1,x1", "2,1")


def test_an_epilog_is_told_the_nodes_that_its_job_had_though_they_have_other_numbers_by_now():
    site = Site(nodes=3)
    job = site.job(site.run(3, required_nodes="n[2-3]", min_nodes=2))
    site.do(c.DeleteNodes(0, "n1", now_s=site.now_s))
    told = order_of(ProgramRun(1, "epilog", ("/epilog",), job=job), 0, site.cluster, site.config)["env"]
    assert told["SLURM_JOB_NODELIST"] == "n[2-3]"


@pytest.mark.parametrize("deleted", ["n1", "n[1-2]"])
def test_an_ended_job_is_as_large_as_it_was_when_its_nodes_are_deleted(deleted):
    site = Site(nodes=3)
    job = site.run(3)
    site.wait(600)
    site.do(c.DeleteNodes(0, deleted, now_s=site.now_s))
    info = job_info(site.cluster, site.job(job), NEWEST, 0, str)
    assert (info.num_nodes, info.num_cpus, info.tres_alloc_str) == (2, 3, "cpu=3,mem=300M,node=2,billing=3")


@pytest.mark.parametrize("memory", [{"memory_per_node_mib": 800}, {"memory_per_cpu_mib": 800}])
def test_a_running_job_has_its_memory_once_that_is_counted(memory):
    site = Site("SelectTypeParameters=CR_Core", nodes=1)
    first = site.run(**memory)
    reconfigure(site, nodes=1)
    assert isinstance(site.do(c.CreateStep(ALICE, first, StepSpec(**memory), now_s=site.now_s)), StepCreated)
    second = site.run(**memory)
    assert site.states(second) == "PENDING"
    site.wait(1200)
    assert site.states(second) == "COMPLETED" and site.cluster.nodes["n1"].used.memory_mib == 0


def test_a_job_keeps_the_cards_that_its_node_is_no_longer_said_to_have():
    site = GpuSite()
    first = site.gres("gpu:3", 1, 5)
    assert site.do(c.UpdateNode(0, "g1", changes={"gres": "gpu:a:1"}, now_s=site.now_s)) == Done()
    second = site.gres("gpu:1")
    assert (site.states(first, second), site.cards(first)) == ("RUNNING PENDING", [0, 1, 2])
    site.wait(330)
    assert site.cards(second) == [0]


def test_a_count_of_features_does_not_narrow_a_range_of_nodes():
    site = Site("NodeName=x RealMemory=1000 Feature=big")
    job = site.run(features="big*1", min_nodes=1, max_nodes=3, num_tasks=None)
    assert site.job(job).node_names == ("n1", "n2", "x")

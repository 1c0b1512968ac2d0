"""What roles and operators' scripts send by scontrol and sacctmgr, and what slurmctld 24.11 was seen to make of it."""

import pytest

from flurm.accounting.chronicle.nodes import resources
from flurm.bridge import configure
from flurm.bridge.nodes import launch
from flurm.bridge.shown import licenses
from flurm.bridge.shown.jobs import job_info
from flurm.bridge.shown.nodes import node_info
from flurm.bridge.shown.partitions import partition_info
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.jobs.deadlines import due
from flurm.core.records.enums import NodeFlag, NodeState, PartitionState, Refusal
from flurm.core.records.gres import Device
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.registry import SharedResource
from flurm.node.from_wire import job_facts
from flurm.node.programs import prolog_environment
from protocol import messages as wire
from protocol.codec import decode_body, encode_body
from protocol.constants import INFINITE, NO_VAL, NodeStateFlag, SuspendOp
from protocol.constants import MessageType as M
from protocol.constants import NodeState as Wired
from protocol.versions import NEWEST, Version
from tests.core.world import ALICE, BOB
from tests.resources.gpu_site import GpuSite
from tests.scheduling.site import Site, config_of

SETS = ("NodeName=g[1-2] Feature=ib", "NodeSet=wired Feature=ib", "NodeSet=last Nodes=n2", "MaxNodeCount=9")


def update(site, names="n1", **fields):
    return site.ask(M.REQUEST_UPDATE_NODE, wire.NodeUpdate(node_names=names, **fields), 0)


def drain(site, names="n1", **fields):
    return update(site, names, node_state=NodeStateFlag.DRAIN, reason="test", **fields)


def flagged(site, flag=NodeFlag.DRAIN):
    return sorted(name for name, node in site.cluster.nodes.items() if node.flags & flag)


def members(site, name):
    return site.cluster.names_in(site.cluster.partitions[name].node_mask)


def after(site, seconds):
    """The commands that the clock brings so much later."""
    site.now_s += seconds
    return list(due(site.cluster, site.now_s).commands(site.now_s))


@pytest.mark.parametrize("state", [NodeStateFlag.DRAIN, Wired.DOWN])
def test_a_node_is_resumed_after_the_time_that_was_given(state):
    site = Site()
    update(site, node_state=state, reason="test", resume_after=60)
    assert node_info(site.cluster.nodes["n1"], None).resume_after == site.now_s + 60
    assert after(site, 59) == []
    site.do(*after(site, 1))
    node = site.cluster.nodes["n1"]
    assert (node.is_schedulable, node.reason, after(site, 1)) == (True, None, [])


@pytest.mark.parametrize("later", [{}, {"resume_after": INFINITE}, {"resume_after": 60}])
def test_a_later_drain_goes_before_the_time_of_an_earlier_one_even_at_the_last_moment(later):
    site = Site()
    drain(site, resume_after=60)
    (resumption,) = after(site, 60)
    drain(site, **later)
    site.do(resumption)
    assert (flagged(site), after(site, 1)) == (["n1"], [])


def test_a_node_tells_which_machine_of_a_cloud_it_is():
    site = Site()
    update(site, instance_id="i-1", instance_type="big")
    shown = node_info(site.cluster.nodes["n1"], None)
    assert (shown.instance_id, shown.instance_type) == ("i-1", "big")


def test_a_node_is_not_said_to_have_more_than_its_daemon_has_found():
    site = Site("GresTypes=disk", "NodeName=g1 Gres=disk:10")
    facts = NodeFacts(cpus=1, real_memory_mib=1)
    site.do(c.RegisterNode(now_s=site.now_s, name="g1", facts=facts, found=(Device("disk", count=10),)))
    assert update(site, "g1", gres="disk:5") == Done()
    assert "g1: gres/disk count reported lower than configured (10 < 20)" in update(site, "g1", gres="disk:20").text


def test_a_partition_gets_no_default_time_beyond_its_longest_and_none_for_an_alternate():
    site = Site("PartitionName=p Nodes=n1 DefaultTime=5 Alternate=debug")
    site.ask(
        M.REQUEST_UPDATE_PARTITION, wire.PartitionUpdate(name="p", default_time=20, max_time=10, alternate="none"), 0
    )
    changed = site.cluster.partitions["p"]
    assert (changed.default_time_min, changed.max_time_min, changed.alternate) == (5, 10, None)


def test_a_free_node_is_put_away_for_the_future_and_comes_back():
    site = Site()
    site.run(required_nodes="n2")
    assert update(site, "n[1-2]", node_state=Wired.FUTURE).code is Refusal.NODES_BUSY
    assert [node.state for node in site.cluster.nodes_in(3)] == [NodeState.FUTURE, NodeState.IDLE]
    update(site, node_state=NodeStateFlag.RESUME)
    assert site.cluster.nodes["n1"].state is NodeState.UNKNOWN


def test_to_resume_a_node_takes_back_the_reboot_that_it_waits_for():
    site = Site()
    site.run(required_nodes="n1")
    site.do(c.RebootNodes(now_s=site.now_s, user_id=0, names="n1"))
    assert (update(site, node_state=NodeStateFlag.RESUME), site.cluster.nodes["n1"].reboot) == (Done(), None)


def test_the_name_of_a_node_set_stands_for_its_nodes():
    site = Site(*SETS)
    drain(site, "wired,n1")
    assert flagged(site) == ["g1", "g2", "n1"]
    site.ask(M.REQUEST_REBOOT_NODES, wire.RebootRequest(node_list="last"), 0)
    assert flagged(site, NodeFlag.REBOOT_REQUESTED) == ["n2"]
    wish = wire.ReservationUpdate(name="r", node_list="wired", users="root", start_time=site.now_s, duration=5)
    site.ask(M.REQUEST_CREATE_RESERVATION, wish, 0)
    assert site.cluster.reservations["r"].nodes == ("g1", "g2")


def test_a_partition_that_is_made_of_a_set_takes_nodes_that_join_until_it_gets_another_list():
    site = Site(*SETS)
    site.ask(M.REQUEST_CREATE_PARTITION, wire.PartitionUpdate(name="p", nodes="wired"), 0)
    site.ask(M.REQUEST_UPDATE_PARTITION, wire.PartitionUpdate(name="p", nodes="+last"), 0)
    site.ask(M.REQUEST_CREATE_NODE, wire.NodeUpdate(extra="NodeName=d1 Feature=ib State=CLOUD"), 0)
    assert members(site, "p") == ["g1", "g2", "n2", "d1"]
    site.ask(M.REQUEST_UPDATE_PARTITION, wire.PartitionUpdate(name="p", nodes="last"), 0)
    assert members(site, "p") == ["n2"]


def with_nodes(site, *lists):
    for each in lists:
        assert site.ask(M.REQUEST_UPDATE_PARTITION, wire.PartitionUpdate(name="p", nodes=each), 0) == Done()


def created(site, names, feature="ib"):
    site.ask(M.REQUEST_CREATE_NODE, wire.NodeUpdate(extra=f"NodeName={names} Feature={feature} State=CLOUD"), 0)


@pytest.mark.parametrize(
    ("before", "change", "then"),
    [
        ("wired", "-d1", "g1 g2 d2"),
        ("wired,n1", "-wired", "n1"),
        ("wired", "-g1", "g2 d1 d2 d3"),
        ("n1", "+wired", "g1 g2 n1 d1 d2 d3"),
        ("n1", "+wired,-d2", "g1 g2 n1 d1"),
    ],
)
def test_signs_count_for_nodes_that_join_by_a_feature(before, change, then):
    site = Site(*SETS, f"PartitionName=p Nodes={before}")
    created(site, "d[1-2]")
    with_nodes(site, change)
    created(site, "d3")
    assert sorted(members(site, "p")) == sorted(then.split())


@pytest.mark.parametrize(
    ("lists", "shown"),
    [
        ((), "wired,last"), (("last,n1",), "last"), (("n1",), None), (("n1", "+last"), "last"), (("-g1",), None),
        (("ALL",), "ALL"),
    ],
)  # fmt: skip
def test_a_partition_shows_the_sets_that_it_is_made_of(lists, shown):
    site = Site(*SETS, "PartitionName=p Nodes=last,n1,wired")
    with_nodes(site, *lists)
    assert partition_info(site.cluster, site.cluster.partitions["p"], NEWEST).nodesets == shown


def test_a_partition_can_be_changed_after_one_of_its_nodes_was_deleted():
    site = Site("PartitionName=p Nodes=n[1-2]")
    site.ask(M.REQUEST_DELETE_NODE, wire.NodeUpdate(node_names="n2"), 0)
    assert site.ask(M.REQUEST_UPDATE_PARTITION, wire.PartitionUpdate(name="p", max_time=5), 0) == Done()
    assert members(site, "p") == ["n1"]


@pytest.mark.keys("ReconfigFlags.KeepPartInfo", "ReconfigFlags.KeepPartState")
@pytest.mark.parametrize(
    ("flag", "state", "is_kept"),
    [("KeepPartInfo", "DOWN", True), ("KeepPartState", "DOWN", False), ("KeepPowerSaveSettings", "UP", False)],
)
def test_what_a_reconfiguration_keeps_of_partitions(flag, state, is_kept):
    site = Site(f"ReconfigFlags={flag}")
    site.ask(
        M.REQUEST_UPDATE_PARTITION, wire.PartitionUpdate(name="debug", state_up=PartitionState.DOWN, max_time=5), 0
    )
    site.ask(M.REQUEST_CREATE_PARTITION, wire.PartitionUpdate(name="course", nodes="n1"), 0)
    job_id = site.run(partition="course")
    config = config_of(f"ReconfigFlags={flag}", "PartitionName=new Nodes=n2")
    site.do(configure.command(config, now_s=site.now_s, keep_changes=False))
    debug = site.cluster.partitions["debug"]
    assert (debug.state.name, debug.max_time_min == 5, members(site, "new")) == (state, is_kept, ["n2"])
    assert site.states(job_id) == ("RUNNING" if is_kept else "NODE_FAIL")


def test_features_that_a_reconfiguration_gives_back_are_active():
    site = Site(*SETS)
    update(site, "g1", features="x", features_act="x")
    site.do(configure.command(site.config, now_s=site.now_s, keep_changes=False))
    assert node_info(site.cluster.nodes["g1"], None).features_act == "ib"


def test_licenses_that_are_in_use_elsewhere_are_not_given_out():
    site, tool = Site(), SharedResource("tool@db", 1, count=10, flags=1, allowed={"here": 8})
    site.rows(tool.with_(last_consumed=7, updated_s=99))
    (shown,) = licenses.response(site.cluster, 0).lic
    assert shown.lic_array_last_update == 99
    assert (shown.lic_array_total, shown.lic_array_last_consumed, shown.lic_array_last_deficit) == (8, 7, 5)
    first, second = site.run(licenses="tool@db:3"), site.run(licenses="tool@db:1")
    site.rows(tool.with_(last_consumed=10))
    assert site.states(first, second) == "RUNNING PENDING"
    site.rows(tool.with_(last_consumed=9))
    assert site.states(second) == "RUNNING"


def test_reports_measure_billing_and_licenses_against_what_there_is():
    site = Site(
        "Licenses=tool:3", "AccountingStorageTRES=license/tool", "PartitionName=p Nodes=n1 TRESBillingWeights=CPU=5"
    )
    assert resources(site.cluster, 0).tres_str == "1=4,2=2000,3=0,4=2,5=12,6=0,7=0,8=0,1001=3"


def test_a_coordinator_suspends_the_jobs_of_his_accounts_and_no_other():
    site = Site()
    site.rows(site.cluster.registry.users["bob"].with_(coordinates=("physics",)))
    hers, his = site.run(), site.run(user=BOB)

    def suspend(job_id, uid):
        return site.ask(M.REQUEST_SUSPEND, wire.SuspendJob(op=SuspendOp.SUSPEND, job_id_str=str(job_id)), uid)

    assert suspend(his, BOB).code is suspend(hers, ALICE).code is Refusal.ACCESS_DENIED
    assert (suspend(hers, BOB), site.states(hers, his)) == (Done(), "SUSPENDED RUNNING")


def test_a_job_shows_the_cpus_that_its_gpus_came_with():
    site = GpuSite("DefCpuPerGPU=2")
    jobs = site.gres("gpu:1"), site.gres("gpu:1", cpus_per_task=1), site.run()
    shown = [job_info(site.cluster, site.job(each), NEWEST, 0, str).cpus_per_tres for each in jobs]
    assert shown == ["gpu:2", None, None]


@pytest.mark.parametrize(("exclusive", "word"), [(None, "OK"), (0, "NO"), (2, "USER")])
def test_a_prolog_is_told_whether_the_job_shares_its_nodes(exclusive, word):
    site = Site()
    job = site.job(site.run(2, exclusive=exclusive))
    asked = launch.prolog_launch(
        job, site.cluster, config=Config(), version=Version.V24_11, signer=None, now_s=site.now_s
    )
    sent = decode_body(
        M.REQUEST_LAUNCH_PROLOG, encode_body(M.REQUEST_LAUNCH_PROLOG, asked, Version.V24_11), Version.V24_11
    )
    told = prolog_environment(job_facts(sent.slurm_cred.credential), "n1", "here", "")
    assert (told["SLURM_JOB_OVERSUBSCRIBE"], told["SLURM_JOB_NTASKS"]) == (word, "2")


@pytest.mark.parametrize("state", [NO_VAL, Wired.IDLE, NodeStateFlag.RESUME, NodeStateFlag.UNDRAIN])
def test_a_node_in_service_keeps_no_reason(state):
    site = Site()
    if state in (NodeStateFlag.RESUME, NodeStateFlag.UNDRAIN):
        drain(site)
    assert update(site, node_state=state, reason="all is well") == Done()
    assert site.cluster.nodes["n1"].reason is None


@pytest.mark.parametrize("state", [NodeStateFlag.DRAIN, NodeStateFlag.FAIL, Wired.DOWN])
def test_a_node_out_of_service_gets_another_reason_without_a_state(state):
    site = Site()
    update(site, node_state=state, reason="fan")
    update(site, reason="disk")
    assert site.cluster.nodes["n1"].reason == "disk"


def test_in_a_log_of_the_first_release_any_node_keeps_a_reason():
    site = Site()
    site.cluster = site.cluster.with_(machine_version=1)
    update(site, reason="all is well")
    assert site.cluster.nodes["n1"].reason == "all is well"

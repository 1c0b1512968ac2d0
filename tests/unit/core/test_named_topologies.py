"""The topologies of partitions and nodes, and what happens to run-time changes, as observed with Slurm 26.05."""

import pytest
from msgspec.structs import replace

from flurm.bridge import configure
from flurm.bridge.handler_results import ManagerCall
from flurm.bridge.info.nodes import node_info
from flurm.bridge.info.topology import format_topology_yaml, topology_response
from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.records.enums import NodeFlag, Refusal
from flurm.core.select.topologies import effective_topologies
from flurm.migrate.convert.nodes_partitions import convert_node
from protocol import messages as wire
from protocol.constants import DynamicNode, RegistrationFlag, TopologyPlugin
from protocol.constants import MessageType as M
from protocol.versions import Version
from tests.support.bridge.request_helpers import NOW_S, dispatch_request, make_request_context
from tests.support.config.topologies import TOPOLOGY_YAML, load_site
from tests.support.core.world import ALICE, EMPTY_CLUSTER, World

LINES = (
    "PartitionName=gpu Nodes=ALL Topology=racks",
    "NodeName=cloud State=CLOUD Topology=racks:spare",
    "SuspendProgram=/bin/true\nResumeProgram=/bin/true\nSuspendTime=100000\nSuspendTimeout=1",
)
UNAVAILABLE = Refusal.REQUESTED_TOPO_CONFIG_UNAVAILABLE


class Site(World):
    """A cluster with named topologies that is driven through Slurm's requests."""

    def __init__(self, directory):
        self.directory, self.cluster, self.now_s, self.log = directory, EMPTY_CLUSTER, NOW_S, []
        self.reconfigure()
        for number in "1234":
            self.register(f"n{number}")

    def reconfigure(self, keep_changes=False, **options):
        self.config = load_site(self.directory, *LINES, **options)
        self.do(configure.build_configure_command(self.config, now_s=self.now_s, keep_changes=keep_changes))

    def send(self, message, record, uid=0):
        result = dispatch_request(message, record, make_request_context(uid, state=self.cluster, config=self.config))
        return self.do(c.decode(c.encode(result.command))) if isinstance(result, ManagerCall) else result

    def move(self, nodes, setting, uid=0):
        return self.send(M.REQUEST_UPDATE_NODE, wire.NodeUpdate(node_names=nodes, topology_str=setting), uid)

    def start_daemon(self, name, conf, is_dynamic=False):
        record = wire.NodeRegistration(
            node_name=name, cpus=2, boards=1, sockets=2, cores=1, threads=1, real_memory=1000,
            flags=RegistrationFlag.RESP, dynamic_conf=f"NodeName={name} {conf}" if is_dynamic else conf,
            dynamic_type=DynamicNode.NORM if is_dynamic else DynamicNode.NONE,
        )  # fmt: skip
        return self.send(M.MESSAGE_NODE_REGISTRATION_STATUS, record)

    def units(self, name="fabric"):
        return {unit.name: unit.nodes for unit in effective_topologies(self.cluster)[name].units}

    def partner_of_n1(self, partition):
        job_id = self.start(partition=partition, min_nodes=2, max_nodes=2, min_cpus=2, required_nodes="n1")
        (partner,) = set(self.job(job_id).node_names) - {"n1"}
        self.end(job_id)
        return partner


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


@pytest.mark.keys("PartitionName.Topology")
def test_jobs_use_the_topology_of_their_partition(site):
    assert [site.partner_of_n1("debug"), site.partner_of_n1("gpu")] == ["n2", "n3"]
    site.send(M.REQUEST_UPDATE_PARTITION, wire.PartitionUpdate(name="gpu", topology_name=""))
    site.send(M.REQUEST_CREATE_PARTITION, wire.PartitionUpdate(name="new", nodes="ALL", topology_name="racks"))
    assert [site.partner_of_n1("gpu"), site.partner_of_n1("new")] == ["n2", "n3"]


def test_reservation_uses_the_topology_of_its_partition(site):
    request = wire.ReservationUpdate(name="r", start_time=NOW_S, duration=5, users="root", partition="gpu", node_cnt=2)
    site.send(M.REQUEST_CREATE_RESERVATION, request)
    assert site.cluster.reservations["r"].nodes in (("n1", "n3"), ("n2", "n4"))


def test_moved_nodes_create_switches_and_leave_the_other_topologies(site):
    assert site.move("n[1,4]", "fabric:root:spine:s3") == Done()
    assert site.units() == {"root": "n[1-4]", "s1": "n2", "s2": "n3", "spine": "n[1,4]", "s3": "n[1,4]"}
    assert site.units("racks") == {"b1": "n3", "b2": "n2", "spare": "cloud"}
    assert site.partner_of_n1("debug") == "n4"


def test_created_switch_lasts_until_its_last_node_leaves(site):
    site.move("n2", "fabric:root:s3")
    site.move("n1", "fabric:s3")
    site.move("n2", "")
    assert site.units() == {"root": "n[1,3-4]", "s1": "", "s2": "n[3-4]", "s3": "n1"}
    site.move("n1", "fabric:s1")
    assert "s3" not in site.units()


@pytest.mark.parametrize(
    "setting", ["x:y", "fabric:new", "fabric:root", "fabric:s2:x", "fabric:root:a:a", "fabric:root:a[", "racks:new"]
)
def test_invalid_node_topology_is_rejected(site, setting):
    line = f"NodeName=d State=CLOUD Topology={setting}"
    assert site.move("n1", setting).code is UNAVAILABLE
    assert site.send(M.REQUEST_CREATE_NODE, wire.NodeUpdate(extra=line)).code is UNAVAILABLE


def test_unknown_partition_topology_is_rejected(site):
    assert (
        site.send(M.REQUEST_UPDATE_PARTITION, wire.PartitionUpdate(name="gpu", topology_name="x")).code is UNAVAILABLE
    )


def test_ordinary_user_cannot_move_a_node(site):
    assert site.move("n1", "fabric:s2", ALICE) != Done() and site.node("n1").topology is None


def test_configured_topologies_apply_once_the_machine_version_knows_them(site):
    command = configure.build_configure_command(site.config, now_s=NOW_S, keep_changes=True)
    site.cluster = EMPTY_CLUSTER
    site.do(
        command.with_(  # As a leader of 0.2.0.dev0 stored it.
            settings=command.settings.with_(topologies=(), newer_fields=()),
            nodes=tuple(node.with_(topology=None, configured_topology=None) for node in command.nodes),
            partitions=tuple(partition.with_(topology=None) for partition in command.partitions),
        )
    )
    site.do(c.UpdatePartition(0, "gpu", changes={"max_nodes": 3}, now_s=NOW_S))
    site.do(command)
    partition = site.cluster.partitions["gpu"]
    assert (partition.topology, partition.max_nodes, site.node("cloud").topology) == ("racks", 3, "racks:spare")


def test_reconfigure_keeps_the_changes_of_only_cloud_and_dynamic_nodes(site):
    site.send(M.REQUEST_CREATE_NODE, wire.NodeUpdate(extra="NodeName=d State=FUTURE Topology=fabric:s2"))
    site.move("n1,cloud", "fabric:s2")
    site.reconfigure(keep_changes=True)
    assert site.units()["s2"] == "cloud,d,n[1,3-4]"
    site.reconfigure()
    assert site.units()["s2"] == "cloud,d,n[3-4]"


def test_setting_is_ignored_while_its_unit_is_missing_from_the_file(site):
    site.move("cloud", "racks:b1,fabric:s1")
    site.reconfigure(topology=TOPOLOGY_YAML.replace("b1", "b0"))
    assert site.units()["s1"] == "n[1-2]"


def test_power_down_restores_the_topology_of_only_configured_nodes(site):
    site.start_daemon("cloud", "topology=fabric:s1")
    site.start_daemon("d", "Topology=fabric:s1", is_dynamic=True)
    assert site.units()["s1"] == "cloud,d,n[1-2]"
    site.do(c.UpdateNode(0, "cloud,d", "power_down_force", now_s=NOW_S))
    for delay_s in (1, 100):
        site.do(c.PowerSaveTick(now_s=NOW_S + delay_s))
        for run_id in site.cluster.programs:
            site.do(c.ProgramDone(run_id, now_s=NOW_S + delay_s))
    assert (site.units()["s1"], site.units("racks")["spare"]) == ("d,n[1-2]", "cloud")


def test_change_of_a_dynamic_node_lasts_until_its_definition_changes(site):
    site.start_daemon("d", "Topology=fabric:s1", is_dynamic=True)
    site.move("d", "fabric:s2")
    site.start_daemon("d", "Topology=fabric:s1", is_dynamic=True)
    assert site.node("d").topology == "fabric:s2"
    site.start_daemon("d", "Topology=racks:b1", is_dynamic=True)
    assert site.node("d").topology == "racks:b1"


@pytest.mark.parametrize("name", ["n1", "d"])
def test_daemon_with_invalid_topology_is_drained_until_it_is_corrected(site, name):
    site.start_daemon(name, "Topology=fabric:no", name == "d")
    assert site.node(name).flags & NodeFlag.INVALID_REG
    assert site.node(name).reason == "Failed to set topology 'fabric:no'"
    site.start_daemon(name, "Topology=fabric:s2", name == "d")
    assert site.node(name).is_schedulable


def test_topoconf_output_loads_as_the_same_topologies(site):
    site.move("n1", "fabric:root:s3,racks:spare")
    before = effective_topologies(site.cluster)
    site.reconfigure(topology=format_topology_yaml(site.cluster).replace("s[1-2],s3", "s[1-3]"))
    assert effective_topologies(site.cluster)["racks"] == before["racks"]
    assert site.units() == {unit.name: unit.nodes for unit in before["fabric"].units}


def test_client_that_cannot_read_topology_yaml_gets_the_plugin_that_it_has_loaded(site):
    responses = [topology_response(site.cluster, version=version) for version in (Version.V24_11, Version.V25_05)]
    assert [response.topo_info.plugin_id for response in responses] == [TopologyPlugin.FLAT, TopologyPlugin.TREE]


def test_import_takes_the_topology_that_slurmctld_reports(site):
    info = replace(node_info(site.node("n1"), None), topology_str="fabric:s2")
    assert convert_node(info, site.node("n1"), site.cluster).topology == "fabric:s2"

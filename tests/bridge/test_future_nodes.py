"""`slurmd -F`: a daemon asks which of the FUTURE nodes it is."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from flurm.bridge.replies import Form, to_wire
from flurm.bridge.shown.nodes import aliases, node_info
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Rejected
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.tables import put_node
from protocol import messages as wire
from protocol.constants import DynamicNode, MessageType
from tests.bridge.importing import NOW_S, configured, site, taken
from tests.bridge.sent import ROOT, ask, context

FUTURE = ("n2", "n3", "n4")


def declared(**more):
    command = configured(site())
    nodes = (each.with_(hostname=each.name, address=each.name, **more) for each in command.nodes)
    return command.with_(
        nodes=tuple(each.with_(state=NodeState.FUTURE) if each.name in FUTURE else each for each in nodes)
    )


@pytest.fixture
def state():
    made = site().with_(machine_version=2)
    for node in declared().nodes:
        made = put_node(made, node)
    return made


def asking(state, host, feature=None, cpus=2):
    record = wire.NodeRegistration(
        hostname=host, cpus=cpus, boards=1, sockets=1, cores=cpus, threads=1, dynamic_type=DynamicNode.FUTURE,
        dynamic_feature=feature,
    )  # fmt: skip
    return ask(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, record, context(ROOT, state=state)).command


def names(state, *commands):
    for command in commands:
        state, reply, _ = apply(state, command)
        yield None if isinstance(reply, Rejected) else to_wire(Form.RESOURCES, reply, context())[1].node_name


def test_daemons_that_ask_at_once_get_a_node_each_and_the_same_again(state):
    assert [*names(state, *(asking(state, host) for host in "abacd"))] == ["n2", "n3", "n2", "n4", None]


def test_the_node_has_the_feature_and_the_processors(state):
    assert [*names(state, asking(state, "a", "big"), asking(state, "b", cpus=4))] == ["n3", None]


def test_it_stays_at_its_machine_through_a_new_configuration_until_it_is_given_back(state):
    state = apply(apply(state, asking(state, "a")).cluster, declared(weight=5)).cluster
    assert (state.nodes["n2"].weight, state.nodes["n2"].hostname, state.nodes["n2"].address) == (5, "a", "127.0.0.1")
    state = apply(state, c.UpdateNode(ROOT, "n2", state="future", now_s=NOW_S)).cluster
    assert (state.nodes["n2"].hostname, state.nodes["n2"].flags) == ("n2", NodeFlag.NONE)


def test_clients_of_22_05_are_told_where_it_is(state):
    state = apply(state, asking(state, "a")).cluster
    assert aliases(state, SimpleNamespace(node_names=("n1", "n2"), awaits_nodes=False)) == "n2:[127.0.0.1]:a"


def test_an_imported_one_stays_taken():
    info = replace(node_info(site().node_at(0), None), node_state=2 | 0x80000)
    assert taken(nodes=(info,)).cluster.nodes["n1"].flags == 0x80000

"""Nodes that had joined slurmctld, when their daemons register with FLURM."""

import pytest
from msgspec.structs import replace

from flurm.bridge.shown.nodes import node_info
from flurm.core.apply import apply
from flurm.core.records.enums import NodeFlag
from tests.bridge.importing import site, taken
from tests.bridge.test_dynamic_nodes import LINE, registers


def imported(**told):
    info = replace(node_info(site().node_at(0), None), name="d1", node_state=int(NodeFlag.DYNAMIC_NORM))
    return taken(nodes=(replace(info, features="x,new", features_act="new", weight=9, **told),)).cluster


def after(state, line):
    return apply(state, registers(line, state=state)).cluster


@pytest.mark.parametrize("told", [{}, {"core_spec_cnt": 1, "cpu_spec_list": "0"}])
def test_a_node_stays_as_administrators_left_it_until_its_line_changes(told):
    state = after(after(imported(version="24.11.5", **told), LINE), LINE)
    node = state.nodes["d1"]
    assert (node.features, node.active_features, node.weight, node.gres) == (("x", "new"), ("new",), 9, None)
    assert after(state, "NodeName=d1 Feature=z").nodes["d1"].features == ("z",)


def test_the_first_daemon_of_a_node_that_was_only_created_has_its_say():
    assert after(imported(version=None), LINE).nodes["d1"].features == ("x", "y")

"""Tests of imported dynamic nodes whose daemons then register with FLURM."""

import pytest
from msgspec.structs import replace

from flurm.bridge.info.nodes import node_info
from flurm.core.apply import apply
from flurm.core.records.enums import NodeFlag
from tests.support.bridge.import_builders import make_idle_cluster, run_import
from tests.support.bridge.node_requests import NODE_DEFINITION, registration_command


def import_dynamic_node(**fields):
    info = replace(node_info(make_idle_cluster().node_at(0), None), name="d1", node_state=int(NodeFlag.DYNAMIC_NORM))
    return run_import(nodes=(replace(info, features="x,new", features_act="new", weight=9, **fields),)).cluster


def apply_registration(state, line):
    return apply(state, registration_command(line, state=state)).cluster


@pytest.mark.parametrize("fields", [{}, {"core_spec_cnt": 1, "cpu_spec_list": "0"}])
def test_admin_changes_persist_until_node_definition_changes(fields):
    state = apply_registration(
        apply_registration(import_dynamic_node(version="24.11.5", **fields), NODE_DEFINITION), NODE_DEFINITION
    )
    node = state.nodes["d1"]
    assert (node.features, node.active_features, node.weight, node.gres) == (("x", "new"), ("new",), 9, None)
    assert apply_registration(state, "NodeName=d1 Feature=z").nodes["d1"].features == ("z",)


def test_first_registration_of_created_node_applies_its_definition():
    assert apply_registration(import_dynamic_node(version=None), NODE_DEFINITION).nodes["d1"].features == ("x", "y")

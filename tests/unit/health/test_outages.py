"""Which node and launch failures make a controller unhealthy."""

import time
from types import SimpleNamespace

import pytest

from flurm.controller.agent import node_rpcs
from flurm.controller.agent.tasks import AgentTask, LaunchOutcome, TaskKind
from flurm.controller.health import describe_node_outage
from flurm.controller.launch_health import EXPIRY_S, LaunchHealth
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from tests.support.core.world import World

ACCEPTED, JOB, NODE, CONTROLLER = LaunchOutcome
SILENT = NodeFlag.NO_RESPOND
SLURM_UID = 1


def cluster_with(*changes):
    cluster = World(nodes=len(changes)).cluster
    for name, change in zip(cluster.node_order, changes, strict=True):
        cluster = cluster.with_(nodes=cluster.nodes.set(name, cluster.nodes[name].with_(**change)))
    return cluster


@pytest.mark.parametrize(
    "excused",
    [
        {"flags": NodeFlag.POWERED_DOWN},
        {"flags": SILENT | NodeFlag.POWERING_UP},
        {"flags": SILENT | NodeFlag.DRAIN},
        {"flags": SILENT, "facts": None},
        {"state": NodeState.FUTURE},
    ],
)
def test_node_that_need_not_respond_neither_causes_nor_hides_an_outage(excused):
    assert describe_node_outage(cluster_with(excused)) is None
    assert describe_node_outage(cluster_with(excused, {"flags": SILENT}))


def test_no_outage_without_nodes_or_while_one_responds():
    assert describe_node_outage(Cluster()) is None
    assert describe_node_outage(cluster_with({"flags": SILENT}, {})) is None


@pytest.mark.parametrize(
    ("attempts", "nodes", "is_failing"),
    [
        ([(JOB, f"n{i}", 1) for i in range(200)], 200, False),
        ([(JOB, "n1", 1), (JOB, "n1", 1), (JOB, "n1", 2)], 1, True),
        ([(NODE, "n1", uid) for uid in range(9)], 10, False),
        ([(NODE, f"n{i}", 1) for i in range(3)], 10, True),
        ([(NODE, "n1", 1)], 1, True),
        ([(ACCEPTED, "n1", 1)] + [(CONTROLLER, "n1", 1)] * 3, 10, True),
        ([(ACCEPTED, "n1", 2)] + [(CONTROLLER, "n1", 1)] * 3, 10, False),
        ([(CONTROLLER, f"n{i}", 1000) for i in range(200)], 200, False),
        ([(ACCEPTED, "n1", 1000)] + [(CONTROLLER, "n1", 1000)] * 3, 1, False),
        ([(CONTROLLER, "n1", uid) for uid in (1000, 1000, 1001)], 10, True),
        ([(CONTROLLER, "n1", 1)] * 3 + [(ACCEPTED, "n1", 1)], 10, False),
    ],
)
def test_launches_fail_in_general_unless_one_user_or_few_nodes_explain_it(attempts, nodes, is_failing):
    health = LaunchHealth()
    for attempt in attempts:
        health.record(*attempt, "reason", 0)
    assert bool(health.problem(nodes, SLURM_UID, 1)) is is_failing
    assert health.problem(nodes, SLURM_UID, EXPIRY_S) is None


def test_task_that_sends_no_rpc_does_not_prove_that_the_node_responds():
    cluster, results = cluster_with({"flags": SILENT, "state": NodeState.DOWN}), []
    node_rpcs.run_task(AgentTask(TaskKind.TERMINATE, "n1", 7), 0, cluster, SimpleNamespace(clock=time), results.append)
    assert [(result.done, result.was_answered) for result in results] == [(True, False)]

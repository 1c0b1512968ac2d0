"""Tests of when the controller asks node daemons to run a prolog or a health check."""

import pytest

from flurm.bridge.nodes.prologs_health_checks import health_check_schedule, launches_prologs
from flurm.config import Config
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.nodes import Node, NodeFacts
from flurm.core.records.resources import Resources

HEALTH_CHECK_KEYS = {"HealthCheckProgram": "/check", "HealthCheckInterval": "10"}


def make_cluster(**nodes_by_name: Node) -> Cluster:
    cluster = Cluster(node_order=tuple(nodes_by_name))
    for name, node in nodes_by_name.items():
        cluster = cluster.with_(nodes=cluster.nodes.set(name, node))
    return cluster


def make_node(name: str, index: int = 0, **changes: object) -> Node:
    facts = NodeFacts(version="22.05.8", cpus=2)
    return Node(name=name, index=index, cpus=2, facts=facts, **{"state": NodeState.IDLE, **changes})


MIXED_CLUSTER = make_cluster(
    idle=make_node("idle", 0),
    full=make_node("full", 1, jobs=(1,), used=Resources(2)),
    half=make_node("half", 2, jobs=(2,), used=Resources(1)),
    drained=make_node("drained", 3, flags=NodeFlag.DRAIN),
    down=make_node("down", 4, state=NodeState.DOWN),
    silent=make_node("silent", 5, flags=NodeFlag.NO_RESPOND),
)


@pytest.mark.keys(
    "HealthCheckNodeState.ALLOC",
    "HealthCheckNodeState.ANY",
    "HealthCheckNodeState.IDLE",
    "HealthCheckNodeState.MIXED",
    "HealthCheckNodeState.NONDRAINED_IDLE",
    "HealthCheckNodeState.REBOOT_ONLY",
    "HealthCheckNodeState.START_ONLY",
)
@pytest.mark.parametrize(
    ("states", "checked"),
    [
        (None, "idle full half drained down"),
        ("ANY", "idle full half drained down"),
        ("IDLE", "idle drained"),
        ("NONDRAINED_IDLE", "idle"),
        ("alloc,mixed", "full half"),
        ("START_ONLY", ""),
        ("REBOOT_ONLY", ""),
    ],
)
def test_health_check_selects_nodes_in_configured_states(states, checked):
    keys = HEALTH_CHECK_KEYS | ({"HealthCheckNodeState": states} if states else {})
    checks = health_check_schedule(Config(slurm=keys))
    assert (checks.due_nodes(MIXED_CLUSTER, "") if checks.interval_s else []) == checked.split()


@pytest.mark.keys("HealthCheckNodeState.CYCLE")
def test_a_cycle_reaches_every_node_once_in_an_interval():
    checks = health_check_schedule(
        Config(slurm=HEALTH_CHECK_KEYS | {"HealthCheckNodeState": "CYCLE,IDLE", "HealthCheckInterval": "3"})
    )
    cluster = make_cluster(**{name: make_node(name, index) for index, name in enumerate("abcde")})
    rounds, after = [], ""
    for _ in range(3):
        rounds.append(checks.due_nodes(cluster, after))
        after = checks.last_in_batch(cluster, after)
    assert (checks.tick_s, rounds) == (1.0, [["a", "b"], ["c", "d"], ["e", "a"]])


@pytest.mark.parametrize("keys", [{}, {"HealthCheckProgram": "/check"}, {"HealthCheckInterval": "10"}])
def test_without_a_program_or_an_interval_nothing_is_checked(keys):
    assert health_check_schedule(Config(slurm=keys)).interval_s == 0


@pytest.mark.parametrize(
    ("flags", "expected"), [("", False), ("Serial", False), ("Alloc", True), ("contain", True), ("Serial,X11", True)]
)
def test_prolog_is_launched_for_flags_that_make_slurmd_wait(flags, expected):
    assert launches_prologs(Config(slurm={"PrologFlags": flags})) is expected

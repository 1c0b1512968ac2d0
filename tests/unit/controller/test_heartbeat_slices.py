"""A heartbeat round is spread over time and still covers every node and job."""

from collections import Counter

import pytest

from actors.node_manager import (
    HEARTBEAT_SLICE_S,
    HEARTBEATS_PER_REGISTRATION,
    NODES_PER_RECOVERY_SLICE,
    NODES_PER_SLICE,
    split_heartbeat,
)
from flurm.controller.agent import tree_forwarding
from flurm.controller.agent.tasks import TaskKind, TaskResult
from flurm.controller.messages import BecameActiveLeader
from flurm.core.nodes.heartbeats.events import HeartbeatDue
from tests.support.core.world import World
from tests.support.simulation.regressions_helpers import ResponsiveAgents, start_node_manager


@pytest.mark.parametrize("interval_s", [0.05, 1, 30])
@pytest.mark.parametrize(("nodes", "jobs"), [(0, 0), (17, 0), (3, 2500), (5000, 30_000)])
def test_slices_cover_everything_within_half_the_interval(nodes, jobs, interval_s):
    names, ids = [f"n{index}" for index in range(nodes)], list(range(jobs))
    parts = split_heartbeat(HeartbeatDue(register=False), names, ids, interval_s)
    assert [name for part in parts for name in part.nodes] == names
    assert [job_id for part in parts for job_id in part.job_ids] == ids
    assert 0 <= (len(parts) - 1) * HEARTBEAT_SLICE_S < interval_s / 2


def test_node_manager_pings_one_slice_at_a_time():
    cluster, agents, pings = World(nodes=3 * NODES_PER_SLICE).cluster, ResponsiveAgents(), {}
    system = start_node_manager(cluster, agents)
    system.sleep(1)
    system.env.published.is_active_leader = True
    agents.start = lambda task, *_: pings.setdefault(task.node, round(system.monotonic_s(), 2))
    system.sleep(7)
    assert list(Counter(pings.values()).values()) == [NODES_PER_SLICE] * 3


def test_new_leader_pings_one_slice_at_a_time():
    cluster, agents, pings = World(nodes=NODES_PER_RECOVERY_SLICE + 1).cluster, ResponsiveAgents(), {}
    system = start_node_manager(cluster, agents)
    system.sleep(1)
    system.env.published.is_active_leader = True
    agents.start = lambda task, *_: pings.setdefault(task.node, round(system.monotonic_s(), 2))
    system.cast("flurm_node_agent", BecameActiveLeader())
    system.sleep(1)
    assert list(Counter(pings.values()).values()) == [NODES_PER_RECOVERY_SLICE, 1]


def run_large_cluster(monkeypatch, heartbeats, silent=None):
    """Return each request's heartbeat number, node, kind, and whether it was forwarded."""
    monkeypatch.setattr(tree_forwarding, "LARGE_CLUSTER_NODES", 40)
    agents, requests = ResponsiveAgents(), []
    system = start_node_manager(World(nodes=40).cluster, agents)
    start_s, interval_s = system.monotonic_s(), system.env.config.heartbeat_interval / 1000

    def answer(tasks, on_done, is_forwarded):
        for task in tasks:
            requests.append((round((system.monotonic_s() - start_s) / interval_s), task.node, task.kind, is_forwarded))
            on_done(TaskResult(task, 0, reached=task.node != silent, done=task.node != silent))

    agents.start = lambda task, _attempt, _cluster, on_done: answer([task], on_done, False)
    agents.start_forwarded = lambda tasks, _cluster, on_done: answer(tasks, on_done, True)
    system.sleep(1)
    system.env.published.is_active_leader = True
    requests.clear()  # The node manager pings all nodes when it starts.
    system.sleep(heartbeats * interval_s)
    return requests


def test_nodes_of_a_large_cluster_take_turns_to_register_directly(monkeypatch):
    requests = run_large_cluster(monkeypatch, HEARTBEATS_PER_REGISTRATION)
    assert len(requests) == len({request[:2] for request in requests}) == 40 * HEARTBEATS_PER_REGISTRATION
    turns = {node: beat for beat, node, *how in reversed(requests) if how == [TaskKind.REGISTER, False]}
    assert list(Counter(turns.values()).values()) == [2] * HEARTBEATS_PER_REGISTRATION


def test_node_that_missed_a_ping_leaves_the_forwarding_tree(monkeypatch):
    requests = run_large_cluster(monkeypatch, 2, silent="n10")
    assert [is_forwarded for _, node, _, is_forwarded in requests if node == "n10"] == [True, False]
    assert [is_forwarded for _, node, _, is_forwarded in requests if node == "n11"] == [True, True]

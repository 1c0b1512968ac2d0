"""A heartbeat round is spread over time and still covers every node and job."""

from collections import Counter

import pytest

from actors.node_manager import HEARTBEAT_SLICE_S, NODES_PER_RECOVERY_SLICE, NODES_PER_SLICE, split_heartbeat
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
    system.cast("flurm_node_manager", BecameActiveLeader())
    system.sleep(1)
    assert list(Counter(pings.values()).values()) == [NODES_PER_RECOVERY_SLICE, 1]

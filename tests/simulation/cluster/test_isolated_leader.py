"""A leader that is cut off from nodes consults its peers before it marks them down."""

import pytest

from flurm.core.records.enums import NodeState
from flurm.simulation.tree.plan import NODES, Plan
from flurm.simulation.tree.world import ClusterWorld


class IsolationSimulation(ClusterWorld):
    """Three simulated controllers that mark a node down after 30 s of silence."""

    def advance(self, seconds):
        self.scheduler.drive(lambda: False, seconds)

    @property
    def leader(self):
        """The active leader, after waiting up to 10 s for one."""

        def active_leaders():
            return [controller for controller in self.controllers.values() if controller.published.is_active_leader]

        self.scheduler.drive(active_leaders, 10)
        return active_leaders()[0]

    @property
    def term(self):
        return self.leader.published.consensus.term

    @property
    def followers(self):
        return [controller for controller in self.controllers.values() if controller is not self.leader]

    @property
    def down_nodes(self):
        return {name for name, node in self.leader.published.cluster.nodes.items() if node.state is NodeState.DOWN}

    def isolate(self, controller, nodes=NODES):
        """Cut the network between a controller and `nodes`."""
        self.network.cut_links |= {(controller.name, node) for node in nodes}

    def nodes_down_within(self, seconds):
        """Advance by `seconds`, and return the nodes that were marked down at any point."""
        seen = set()
        for _ in range(seconds):
            self.advance(1)
            seen |= self.down_nodes
        return seen


@pytest.fixture
def site(tmp_path):
    site = IsolationSimulation(Plan(seed=2), tmp_path)
    try:
        for daemon in (*site.controllers.values(), *site.nodes.values()):
            daemon.start()
        site.advance(15)
        yield site
    finally:
        site.close()


def test_leadership_moves_to_the_controller_that_reaches_the_nodes(site):
    term, (also_isolated, connected) = site.term, site.followers
    site.isolate(site.leader)
    site.isolate(also_isolated)
    assert site.nodes_down_within(80) == set()
    assert (site.leader, site.term) == (connected, term + 1)


def test_dead_node_is_marked_down_by_the_next_leader(site):
    site.isolate(site.leader)
    site.nodes[NODES[0]].lose_power()
    assert site.nodes_down_within(80) == {NODES[0]}


def test_dead_nodes_are_marked_down_without_an_election_while_a_peer_is_down(site):
    term = site.term
    site.followers[0].lose_power()
    for node in site.nodes.values():
        node.lose_power()
    assert (site.nodes_down_within(40), site.term) == (set(NODES), term)


def test_leader_stays_if_every_peer_would_lose_as_many_nodes(site):
    term = site.term
    site.isolate(site.leader, NODES[:1])
    for follower in site.followers:
        site.isolate(follower, NODES[1:2])
    assert (site.nodes_down_within(40), site.term) == ({NODES[0]}, term)


def test_leadership_stops_moving_when_the_fault_follows_the_leader(site):
    term = site.term
    for _ in range(400):
        if site.down_nodes:
            break
        site.network.cut_links.clear()
        site.isolate(site.leader)
        site.advance(1)
    assert site.down_nodes and 3 <= site.term - term <= 9

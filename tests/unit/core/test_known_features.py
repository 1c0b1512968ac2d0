"""The lookup of node features, compared with a scan of all nodes."""

import random

from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Node
from flurm.core.records.tables import put_node
from flurm.core.select.known_features import KnownFeatures
from tests.support.call_count import count_calls


def test_lookup_matches_a_scan_while_nodes_change():
    rng, cluster, names = random.Random(1), Cluster(), "abcdefgh"
    for _ in range(500):
        index, features, active = (
            rng.randrange(4),
            tuple(rng.sample(names, 2)),
            rng.choice([None, (rng.choice(names),)]),
        )
        cluster = put_node(cluster, Node(name=f"n{index}", index=index, features=features, active_features=active))
        if rng.random() < 0.3:
            cluster = cluster.with_(nodes=cluster.nodes.delete(f"n{index}"))
        expected = {name for node in cluster.nodes.values() for name in node.features}
        assert {name for name in names if name in KnownFeatures(cluster)} == expected
        expected |= {name for node in cluster.nodes.values() for name in node.active_features or ()}
        assert {name for name in names if name in KnownFeatures(cluster, include_active=True)} == expected


def test_repeated_lookup_does_not_scan_the_nodes():
    cluster = Cluster()
    for index in range(500):
        cluster = put_node(cluster, Node(name=f"n{index}", index=index, features=(f"rack{index}",)))
    assert "rack77" in KnownFeatures(cluster)
    cluster = put_node(cluster, cluster.nodes["n77"].with_(last_busy_s=1))
    assert count_calls(lambda: "rack77" in KnownFeatures(cluster)) < 50

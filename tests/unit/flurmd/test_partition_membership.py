"""Tests that flurmd checks its membership of the partitions that its own flurm.toml names."""

from flurm.node.daemon.registration import find_missing_partitions
from flurm.node.daemon.settings import FlurmdSettings
from protocol.messages import PartitionInfo


def test_partitions_without_node_are_reported_with_reason():
    settings = FlurmdSettings(
        node_name="n7", hostname="h", spool_dir="", controllers=(), partitions=("here", "not", "none")
    )
    partitions = [PartitionInfo(name="here", nodes="n[1-9]"), PartitionInfo(name="not", nodes="n70")]
    reasons = find_missing_partitions(settings, [*partitions, PartitionInfo(name="empty", nodes=None)])
    assert list(reasons) == ["not", "none"]
    assert "does not list this node" in reasons["not"]
    assert "partition does not exist" in reasons["none"]

"""What a node daemon finds out about the partitions that its own flurm.toml names."""

from actors.node_daemon.registration import left_out
from actors.node_daemon.settings import Settings
from protocol.messages import PartitionInfo


def test_each_partition_without_the_node_is_told_with_the_reason():
    settings = Settings(node_name="n7", hostname="h", spool_dir="", controllers=(), partitions=("here", "not", "none"))
    partitions = [PartitionInfo(name="here", nodes="n[1-9]"), PartitionInfo(name="not", nodes="n70")]
    why = left_out(settings, [*partitions, PartitionInfo(name="empty", nodes=None)])
    assert list(why) == ["not", "none"]
    assert "does not list this node" in why["not"]
    assert "partition does not exist" in why["none"]

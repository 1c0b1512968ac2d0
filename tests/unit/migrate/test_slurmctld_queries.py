"""Information that the importer can get from slurmctld only through additional requests."""

from flurm.migrate.fetch import SlurmctldClient
from protocol import messages as wire
from protocol.constants import MessageType


class CloudHidingSlurmctld(SlurmctldClient):
    """A client for a fake slurmctld 22.05, which omits powered-down cloud nodes from the node list."""

    def __init__(self):
        pass

    def _call(self, msg_type, record):
        if msg_type == MessageType.REQUEST_NODE_INFO:
            return wire.NodeInfoResponse(2, 0, [wire.NodeInfo(name="n1"), wire.NodeInfo()])
        return wire.NodeInfoResponse(1, 0, [wire.NodeInfo(name="far")] if record.node_name == "far" else [])


def test_unlisted_cloud_nodes_are_requested_by_name():
    partitions = [wire.PartitionInfo(nodes="n1,far"), wire.PartitionInfo(nodes="far,gone"), wire.PartitionInfo()]
    assert [node.name for node in CloudHidingSlurmctld()._fetch_nodes(partitions)] == ["n1", "far"]


class BackloggedSlurmctld(SlurmctldClient):
    """A client for a fake slurmctld that reports the next of `counts` as its slurmdbd queue size."""

    def __init__(self, *counts):
        self._counts = iter(counts)

    def _call(self, msg_type, record):
        return wire.StatsResponse(dbd_agent_queue_size=next(self._counts))


def test_import_waits_for_slurmdbd_queue_to_drain():
    assert BackloggedSlurmctld(3, 0).wait_for_dbd_queue(timeout_s=1000) == 0
    assert BackloggedSlurmctld(3, 0).wait_for_dbd_queue(timeout_s=0) == 3

"""What a slurmctld tells only when it is asked in a certain way."""

from flurm.importing.asking import Asking
from protocol import messages as wire
from protocol.constants import MessageType


class Hiding(Asking):
    """As 22.05, which lists no cloud node that is powered down."""

    def __init__(self):
        pass

    def _ask(self, msg_type, record):
        if msg_type == MessageType.REQUEST_NODE_INFO:
            return wire.NodeInfoResponse(2, 0, [wire.NodeInfo(name="n1"), wire.NodeInfo()])
        return wire.NodeInfoResponse(1, 0, [wire.NodeInfo(name="far")] if record.node_name == "far" else [])


def test_cloud_nodes_that_are_left_out_of_the_list_are_asked_for_by_name():
    partitions = [wire.PartitionInfo(nodes="n1,far"), wire.PartitionInfo(nodes="far,gone"), wire.PartitionInfo()]
    assert [node.name for node in Hiding()._nodes(partitions)] == ["n1", "far"]


class Behind(Asking):
    """Has so many records for slurmdbd, each time that it is asked."""

    def __init__(self, *counts):
        self._counts = iter(counts)

    def _ask(self, msg_type, record):
        return wire.StatsResponse(dbd_agent_queue_size=next(self._counts))


def test_records_that_are_on_their_way_to_slurmdbd_are_waited_for():
    assert Behind(3, 0).unreported(patience_s=1000) == 0
    assert Behind(3, 0).unreported(patience_s=0) == 3

"""Reads that must be current are served only by a controller that knows it is the leader."""

import pytest

from flurm.controller.ha.membership import Membership
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import NodeInfoRequest, PartitionInfoRequest
from tests.support.controller.three_controllers import NAMES, ThreeControllers
from tests.support.faults.daemons import RpcRejectedError
from tests.support.waiting import wait_until


def test_isolated_leader_stops_serving_current_reads(tmp_path):
    timing = {"raft_election_timeout": [1500, 3000], "raft_clock_drift_bound": 0.1, "message_timeout": 2}
    with ThreeControllers(tmp_path, **timing) as cluster:
        c1, c2 = cluster.client("c1"), cluster.client("c2")
        for client in (c1, c2):
            assert client.request(MessageType.REQUEST_NODE_INFO, NodeInfoRequest()) is not None
        Membership(cluster.controllers["c2"].system).take_over()
        wait_until(lambda: {cluster.leader(name) for name in NAMES} == {"c2"})
        cluster.controllers["c2"].peering.peers.close()
        assert c2.request(MessageType.REQUEST_PARTITION_INFO, PartitionInfoRequest()) is not None, (
            "a slightly stale read is allowed"
        )
        with pytest.raises(RpcRejectedError) as excinfo:
            while True:  # it responds while its lease lasts
                new_leaders = {cluster.leader("c1"), cluster.leader("c3")} & {"c1", "c3"}
                c2.request(MessageType.REQUEST_NODE_INFO, NodeInfoRequest())
                assert not new_leaders
        assert excinfo.value.code == Errno.ESLURM_IN_STANDBY_USE_BACKUP
        wait_until(lambda: cluster.leader("c1") == cluster.leader("c3") in ("c1", "c3"))
        assert c1.request(MessageType.REQUEST_NODE_INFO, NodeInfoRequest()) is not None

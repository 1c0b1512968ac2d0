"""The power that a node draws, which slurmd tells only when it is asked."""

import time
from types import SimpleNamespace

import pytest

from actors.net.agent import Course, Kind, Task
from flurm.bridge.shown.nodes import node_info
from flurm.config import load
from flurm.core.records.enums import NodeState
from flurm.core.records.nodes import NodeFacts
from flurm.net import rpc
from protocol.constants import MessageType
from protocol.messages import AcctGatherEnergy, AcctGatherNodeResponse, PingResponse
from protocol.versions import NEWEST
from tests.bridge.test_steps import a_job_of_two_nodes

SENSORS = AcctGatherNodeResponse("n1", [AcctGatherEnergy(current_watts=200, ave_watts=150)])
DRAWN = rpc.Answer(None, MessageType.RESPONSE_ACCT_GATHER_UPDATE, SENSORS)


@pytest.mark.keys("AcctGatherNodeFreq")
@pytest.mark.parametrize(
    ("every_s", "came", "watts"), [(30, DRAWN, (200, 150)), (30, rpc.NoAnswer("hangs"), (0, 0)), (0, DRAWN, (0, 0))]
)
def test_a_heartbeat_brings_it_where_the_site_wants_that_and_counts_without_it(tmp_path, every_s, came, watts):
    conf = tmp_path / "slurm.conf"
    conf.write_text(f"ClusterName=c\nSlurmctldHost=localhost\nNodeName=n1\nAcctGatherNodeFreq={every_s}\n")
    env = SimpleNamespace(clock=time, config=load(None, overrides={"slurm_conf": str(conf)}), node_uids={})
    cluster, _ = a_job_of_two_nodes()
    node = cluster.nodes["n1"].with_(state=NodeState.IDLE, facts=NodeFacts(protocol_version=NEWEST))
    cluster = cluster.with_(nodes=cluster.nodes.set("n1", node))
    course = Course(Task(Kind.PING, "n1"), 0, cluster, env, (told := []).append)

    course.go_on()
    if course.go_on(rpc.Answer(None, MessageType.RESPONSE_PING_SLURMD, PingResponse(cpu_load=7))) is not None:
        course.go_on(came)

    shown = node_info(node, told[0].load)
    assert (told[0].reached, shown.cpu_load, shown.energy.current_watts, shown.energy.ave_watts) == (True, 7, *watts)

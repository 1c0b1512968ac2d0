"""Node power consumption, which slurmd reports only on request."""

import time
from types import SimpleNamespace

import pytest

from flurm.bridge.info.nodes import node_info
from flurm.config import load
from flurm.controller.agent.node_rpcs import AgentTask, TaskKind, TaskRun
from flurm.core.records.enums import NodeState
from flurm.core.records.nodes import NodeFacts
from flurm.net import rpc
from protocol.constants import MessageType
from protocol.messages import AcctGatherEnergy, AcctGatherNodeResponse, PingResponse
from protocol.versions import NEWEST
from tests.support.bridge.step_requests import make_two_node_job

SENSORS = AcctGatherNodeResponse("n1", [AcctGatherEnergy(current_watts=200, ave_watts=150)])
ENERGY_RESPONSE = rpc.RpcResponse(None, MessageType.RESPONSE_ACCT_GATHER_UPDATE, SENSORS)


@pytest.mark.keys("AcctGatherNodeFreq")
@pytest.mark.parametrize(
    ("interval_s", "outcome", "watts"),
    [(30, ENERGY_RESPONSE, (200, 150)), (30, rpc.NoResponseError("hangs"), (0, 0)), (0, ENERGY_RESPONSE, (0, 0))],
)
def test_heartbeat_fetches_power_if_configured_and_succeeds_without_it(tmp_path, interval_s, outcome, watts):
    conf = tmp_path / "slurm.conf"
    conf.write_text(f"ClusterName=c\nSlurmctldHost=localhost\nNodeName=n1\nAcctGatherNodeFreq={interval_s}\n")
    env = SimpleNamespace(clock=time, config=load(None, overrides={"slurm_conf": str(conf)}), node_uids={})
    cluster, _ = make_two_node_job()
    node = cluster.nodes["n1"].with_(state=NodeState.IDLE, facts=NodeFacts(protocol_version=NEWEST))
    cluster = cluster.with_(nodes=cluster.nodes.set("n1", node))
    exchange = TaskRun(AgentTask(TaskKind.PING, "n1"), 0, cluster, env, (results := []).append)

    exchange.advance()
    if exchange.advance(rpc.RpcResponse(None, MessageType.RESPONSE_PING_SLURMD, PingResponse(cpu_load=7))) is not None:
        exchange.advance(outcome)

    info = node_info(node, results[0].load)
    assert (results[0].reached, info.cpu_load, info.energy.current_watts, info.energy.ave_watts) == (True, 7, *watts)

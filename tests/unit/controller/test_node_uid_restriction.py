"""The UID restriction on credentials sent to node daemons that do not run as SlurmdUser."""

import time
from typing import Any

import pytest

from flurm.config.records import Config
from flurm.controller.agent import node_rpcs
from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Node
from flurm.net import rpc
from protocol.auth import Authenticator, CredentialError, MungeKey, Signer
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.exchange import make_request
from protocol.frame import decode_frame
from protocol.messages import ReturnCode
from tests.support.controller_environment import make_controller_env

ROOT, SLURM, KEY = 0, 64030, MungeKey(bytes(64))


class FakeNodeDaemon:
    """A node daemon running as `uid` that records the UID restriction of each request."""

    def __init__(self, uid: int) -> None:
        self.authority = Authenticator(Signer(KEY, uid, uid), reader_uids=(uid,))
        self.restricted_uids: list[int] = []

    def __call__(
        self, address: Any, msg_type: int, record: Any, *, version: int, signer: Any, restrict_uid: int, **_: Any
    ) -> rpc.RpcResponse:
        self.restricted_uids.append(restrict_uid)
        request = make_request(msg_type, record, version, signer, time.time(), restrict_uid=restrict_uid)
        frame, code = decode_frame(request[4:]), 0
        try:
            self.authority.identify(frame, time.time())
        except CredentialError:
            code = int(Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET)
        return rpc.RpcResponse(frame, MessageType.RESPONSE_SLURM_RC, ReturnCode(code))


@pytest.mark.parametrize("uid,expected_uids", [(ROOT, [ROOT, ROOT]), (SLURM, [ROOT, SLURM, SLURM])])
def test_daemon_running_as_slurm_user_is_detected_once_and_remembered(uid, expected_uids):
    daemon = FakeNodeDaemon(uid)
    node = Node(name="n1", index=0)
    cluster = Cluster().with_(nodes=Cluster().nodes.set("n1", node))
    config = Config(slurm_user=str(SLURM), slurmd_user="root")
    authority = Authenticator(Signer(KEY, SLURM, SLURM))
    env = make_controller_env(config=config, authority=authority, call_node=daemon, node_uids={})
    sent: list[node_rpcs.TaskResult] = []
    for _ in range(2):
        node_rpcs.run_task(node_rpcs.AgentTask(node_rpcs.TaskKind.HEALTH, "n1"), 1, cluster, env, sent.append)
    assert [result.done for result in sent] == [True, True]
    assert daemon.restricted_uids == expected_uids

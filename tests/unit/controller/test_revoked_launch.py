"""A launch that slurmd considers older than the job's last termination, as after a clock is set back."""

from types import SimpleNamespace

import pytest

from flurm.config.records import Config
from flurm.controller.agent import node_rpcs
from flurm.net import rpc
from protocol.auth import Authenticator, MungeKey, Signer
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import ReturnCode
from tests.support.controller_environment import make_controller_env
from tests.support.core.world import World


def reply_credential_revoked(*_, **__):
    return rpc.RpcResponse(None, MessageType.RESPONSE_SLURM_RC, ReturnCode(int(Errno.ESLURMD_CREDENTIAL_REVOKED)))


@pytest.mark.parametrize(("attempt", "state"), [(0, "RUNNING"), (node_rpcs.MAX_REVOKED_RETRIES, "PENDING")])
def test_revoked_launch_is_retried_then_job_is_requeued(attempt, state):
    world, sent = World(), []
    job = world.submit(user=0, digest="script", group_proven=True)
    world.schedule()
    env = make_controller_env(
        config=Config(),
        authority=Authenticator(Signer(MungeKey(bytes(64)), 0, 0)),
        call_node=reply_credential_revoked,
        node_uids={},
        store=SimpleNamespace(blobs={"script": b"#!/bin/sh\n"}),
    )
    node_rpcs.run_task(
        node_rpcs.AgentTask(node_rpcs.TaskKind.LAUNCH, "n1", job), attempt, world.cluster, env, sent.append
    )
    for command in sent[0].commands:
        world.do(command)
    assert (world.state(job).name, sent[0].done) == (state, state == "PENDING")

"""A launch that slurmd takes for older than the job's last end, as after the clocks were set back."""

from types import SimpleNamespace

import pytest

from actors.net import agent
from flurm.config.records import Config
from flurm.net import rpc
from protocol.auth import Authority, MungeKey, Signer
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import ReturnCode
from tests.core.world import World
from tests.surroundings import surroundings


def revoked(*_, **__):
    return rpc.Answer(None, MessageType.RESPONSE_SLURM_RC, ReturnCode(int(Errno.ESLURMD_CREDENTIAL_REVOKED)))


@pytest.mark.parametrize(("attempt", "state"), [(0, "RUNNING"), (agent.REVOKED_TRIES, "PENDING")])
def test_it_is_tried_for_a_while_and_then_the_job_waits_again(attempt, state):
    world, sent = World(), []
    job = world.submit(user=0, digest="script", group_proven=True)
    world.schedule()
    env = surroundings(
        config=Config(), authority=Authority(Signer(MungeKey(bytes(64)), 0, 0)), call_node=revoked, node_uids={},
        store=SimpleNamespace(blobs={"script": b"#!/bin/sh\n"}),
    )  # fmt: skip
    agent.carry_out(agent.Task(agent.Kind.LAUNCH, "n1", job), attempt, world.cluster, env, sent.append)
    for command in sent[0].commands:
        world.do(command)
    assert (world.state(job).name, sent[0].done) == (state, state == "PENDING")

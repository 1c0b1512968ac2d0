"""Which node daemons `scontrol shutdown` reaches."""

import time
from types import SimpleNamespace

import pytest

from flurm.config import Config
from flurm.controller.agent.node_rpcs import shut_down_node_daemons
from flurm.net import rpc
from tests.support.power.site import CloudSite


@pytest.mark.parametrize("after_s", [0, 3600])
def test_suspended_node_is_shut_down_but_not_one_that_never_ran(after_s):
    def call_node(address, *args, **options):
        contacted.append(address[0])
        raise rpc.NoResponseError("closed")

    site, contacted = CloudSite(), []
    site.set_node_state("n2", "power_down")
    site.advance()
    site.advance(after_s)
    assert site.node("n2").is_powered_off
    authority = SimpleNamespace(signer_for=lambda uid: None)
    env = SimpleNamespace(clock=time, config=Config(), node_uids={}, authority=authority, call_node=call_node)
    shut_down_node_daemons(site.cluster, env)
    assert sorted(contacted) == ["n1", "n2"]

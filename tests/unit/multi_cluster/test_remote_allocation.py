"""Tests of the extra fields in an allocation response for an srun on another cluster."""

import pytest

from flurm.bridge.jobs import allocations
from protocol import messages as w
from protocol.constants import MessageType
from tests.support.bridge.request_helpers import dispatch_request, make_job_description, make_request_context
from tests.support.core.world import World


@pytest.mark.parametrize("is_remote", [True, False])
def test_only_remote_client_receives_controller_and_node_addresses(is_remote):
    world = World()
    local_name = world.cluster.settings.cluster_name
    origin, state = "far" if is_remote else local_name.upper(), make_request_context(state=world.cluster)
    job_desc = make_job_description(script=None, environment=[], origin_cluster=origin)
    spec = dispatch_request(MessageType.REQUEST_RESOURCE_ALLOCATION, job_desc, state).command.spec
    job = world.submit(origin_cluster=spec.origin_cluster)
    world.schedule()
    nodes = world.cluster.nodes
    for name, node in world.cluster.nodes.items():
        nodes = nodes.set(name, node.with_(address="127.0.0.9"))
    state = make_request_context(state=world.cluster.with_(nodes=nodes))
    looked_up = dispatch_request(
        MessageType.REQUEST_JOB_ALLOCATION_INFO, w.AllocationInfoRequest(job, req_cluster=origin), state
    )
    for _, response in (allocations.initial_response(job, state), looked_up):
        assert response.working_cluster_rec.name == (local_name if is_remote else None)
        assert [address.host for address in response.node_addr] == ["127.0.0.9"] * is_remote

"""What an srun of another cluster is told, and one of the own is not."""

import pytest

from flurm.bridge.jobs import allocations
from protocol import messages as w
from protocol.constants import MessageType
from tests.bridge.sent import ask, context, description
from tests.core.world import World


@pytest.mark.parametrize("is_remote", [True, False])
def test_only_who_is_on_another_cluster_is_told_the_way_to_controller_and_nodes(is_remote):
    world = World()
    own = world.cluster.settings.cluster_name
    origin, state = "far" if is_remote else own.upper(), context(state=world.cluster)
    asked = description(script=None, environment=[], origin_cluster=origin)
    spec = ask(MessageType.REQUEST_RESOURCE_ALLOCATION, asked, state).command.spec
    job = world.submit(origin_cluster=spec.origin_cluster)
    world.schedule()
    nodes = world.cluster.nodes
    for name, node in world.cluster.nodes.items():
        nodes = nodes.set(name, node.with_(address="127.0.0.9"))
    state = context(state=world.cluster.with_(nodes=nodes))
    looked_up = ask(MessageType.REQUEST_JOB_ALLOCATION_INFO, w.AllocationInfoRequest(job, req_cluster=origin), state)
    for _, told in (allocations.answer(job, state), looked_up):
        assert told.working_cluster_rec.name == (own if is_remote else None)
        assert [each.host for each in told.node_addr] == ["127.0.0.9"] * is_remote

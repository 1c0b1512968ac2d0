"""The protocol version that srun, sbcast and sattach use with the nodes of a job."""

from types import SimpleNamespace

import pytest

from flurm.client.steps.node_client import MAX_SINGLE_LOOKUPS, NodeClient
from protocol import messages as wire
from protocol.versions import by_name


@pytest.mark.parametrize("count", [2, MAX_SINGLE_LOOKUPS + 1])
@pytest.mark.parametrize(("last", "expected"), [("22.05.8", "22.05"), ("26.05.5", "24.11"), (None, "24.11")])
def test_version_is_that_of_oldest_node(count, last, expected):
    version_by_node = {f"n{number}": "24.11.0" for number in range(1, count)} | {"last": last, "anothers": "22.05.8"}

    def fetch(response_class, _, request):
        names = [request.node_name] if isinstance(request, wire.NodeInfoSingleRequest) else version_by_node
        return response_class(node_array=[wire.NodeInfo(name=name, version=version_by_node[name]) for name in names])

    assert NodeClient(SimpleNamespace(fetch=fetch), [*version_by_node][:-1]).version == by_name(expected)

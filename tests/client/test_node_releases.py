"""In which release srun, sbcast and sattach speak to the nodes of a job."""

from types import SimpleNamespace

import pytest

from flurm.client.steps.nodes import FEW, Nodes
from protocol import messages as wire
from protocol.versions import by_name


@pytest.mark.parametrize("count", [2, FEW + 1])
@pytest.mark.parametrize(("last", "spoken"), [("22.05.8", "22.05"), ("26.05.5", "24.11"), (None, "24.11")])
def test_it_is_that_of_the_oldest_of_them(count, last, spoken):
    told = {f"n{number}": "24.11.0" for number in range(1, count)} | {"last": last, "anothers": "22.05.8"}

    def fetch(kind, _, asked):
        names = [asked.node_name] if isinstance(asked, wire.NodeInfoSingleRequest) else told
        return kind(node_array=[wire.NodeInfo(name=name, version=told[name]) for name in names])

    assert Nodes(SimpleNamespace(fetch=fetch), [*told][:-1]).version == by_name(spoken)

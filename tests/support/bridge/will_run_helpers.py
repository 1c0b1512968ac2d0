"""Helpers that `unit/bridge/test_will_run.py` shares with other test modules."""

from flurm.core.apply import apply
from flurm.core.commands import RegisterNode
from flurm.core.records.nodes import NodeFacts
from tests.support.bridge.request_helpers import (
    NOW_S,
    make_recorded_cluster,
)


def make_registered_cluster():
    """Return the recorded cluster with all nodes registered and idle."""
    state = make_recorded_cluster()
    facts = NodeFacts(cpus=4, real_memory_mib=4000, tmp_disk_mib=1000)
    for name in state.node_order:
        state = apply(state, RegisterNode(now_s=NOW_S, name=name, facts=facts)).cluster
    return state

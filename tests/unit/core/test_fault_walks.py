"""Random mixtures of retries, probes, leases and quarantine with arrays, hetjobs, updates and reconfiguration."""

import pytest

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.apply import apply
from flurm.core.digest import Digester
from tests.support.core.fault_walk import FaultWalk
from tests.support.core.world import EMPTY_CLUSTER, ROOT


@pytest.mark.parametrize("seed", range(8))
def test_history_frees_all_nodes_and_replays_through_snapshots(seed):
    walk = FaultWalk(seed)
    for _ in range(120):
        walk.step()
    for job_id in sorted(walk.cluster.jobs):
        walk.kill(job_id, ROOT)
    for _ in range(8):
        walk.clean_up()
        walk.tick(1)
    assert not (walk.cluster.active or walk.cluster.leases or walk.cluster.steps), "a job never ends"
    assert not any(node.jobs for node in walk.cluster.nodes.values())
    replica = EMPTY_CLUSTER
    for index, command in enumerate(walk.log):
        replica = apply(replica, c.decode(c.encode(command))).cluster
        if index % 20 == 0:
            before, replica = replica, snapshot.load(snapshot.dump(replica))
            assert replica == before, "the snapshot differs"
    assert Digester().digest(replica) == Digester().digest(walk.cluster)

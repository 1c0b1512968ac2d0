"""Three controllers that have their own flurm.toml agree on the settings of a new cluster."""

import pytest

from tests.support.faults.ha_cluster import HaCluster, ha_skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

pytestmark = [thorough_only, pytest.mark.skipif(bool(ha_skip_reason()), reason=str(ha_skip_reason()))]
POLICY = "[cluster().settings.fair_sharing, len(cluster().config_history)]"


class ExistingCluster(HaCluster):
    """A cluster whose controllers start as after an upgrade: with a state directory, but without stored settings."""

    def _prepare(self):
        super()._prepare()
        for name in self.members:
            self.command(f"mkdir -p {CLUSTER_DIR}/{name}/state/raft")


@pytest.mark.parametrize(("kind", "policy"), [(HaCluster, [True, 1]), (ExistingCluster, [False, 0])])
def test_controller_with_empty_state_takes_the_policy_of_its_cluster(kind, policy):
    with kind() as cluster:
        leader = cluster.wait_for_leader()
        cluster.wait_until("the policy is stored", lambda: cluster.evaluate(leader, POLICY) == policy)
        wiped = next(name for name in cluster.members if name != leader)
        cluster.kill(wiped)
        cluster.command(f"rm -r {CLUSTER_DIR}/{wiped}/state; touch {cluster.config_path(wiped)}")
        cluster.start(wiped)
        cluster.wait_until("it has caught up", lambda: cluster.is_serving(wiped))
        status = f"cluster status --config {cluster.config_path(leader)}"
        cluster.wait_until("the controllers agree", lambda: cluster.flurm(status).count("same") == 3)
        assert cluster.evaluate(wiped, POLICY) == policy

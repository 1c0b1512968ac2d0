"""Slurm's clients and slurmd work with root daemons that check credential restrictions, if SlurmUser is not root."""

import pytest

from tests.support.slurm.cluster import ALL_RELEASES, SandboxCluster
from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import start_real_slurmd
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
SITE_CONF = ("SlurmUser=slurm", "MaxNodeCount=8", "TreeWidth=1", "PartitionName=all Nodes=ALL")
AUTH_SLURM_CONF = ("AuthType=auth/slurm", "CredType=cred/slurm")
PRINT_NODE = "printenv SLURMD_NODENAME"


class MixedCluster(SandboxCluster):
    """A FLURM controller with flurmd on n1 and n3, and slurmd on n2 and n4."""

    def start(self):
        text = slurm_conf(extra_lines=self.conf)
        self.sandbox.write("/etc/slurm/slurm.key", "k" * 64, mode=0o600)
        start_flurm(self.sandbox, text, nodes=("n1", "n3"))
        for node in ("n2", "n4"):
            start_real_slurmd(self.sandbox, node, text, self.foreign)

    def output_of(self, command, user="alice"):
        result = self.client(command, user, timeout_s=60)
        assert result.exit == 0, f"{command}\n{result.stderr}\n{self.logs()}"
        return sorted(result.stdout.split())


def start_cluster(release, auth):
    if reason := skip_reason(release):
        pytest.skip(reason)
    return MixedCluster(release, (*SITE_CONF, *auth))


@pytest.mark.parametrize(
    ("release", "auth"),
    [*((each, ()) for each in ALL_RELEASES), ("24.11", AUTH_SLURM_CONF), ("26.05", AUTH_SLURM_CONF)],
)
def test_commands_reach_the_controller_and_both_node_daemons(release, auth):
    with start_cluster(release, auth) as cluster:
        assert "UP" in cluster.output_of("scontrol ping")
        assert cluster.output_of(f"srun -N4 {PRINT_NODE}") == ["n1", "n2", "n3", "n4"]
        assert cluster.output_of("salloc -Q -w n1 sbcast /bin/true /mnt/alice/copy && ls copy") == ["copy"]
        assert cluster.output_of(f"sbatch -Q --wait -w n2,n3 -o out --wrap 'srun {PRINT_NODE}' && cat out") == [
            "n2",
            "n3",
        ]


@pytest.mark.parametrize("release", ["24.11", "26.05"])
def test_srun_reaches_a_dynamic_node_with_auth_slurm(release):
    with start_cluster(release, AUTH_SLURM_CONF) as cluster:
        command = [str(PROGRAMS / "flurm"), "slurmd", "-D", "-Z", "-N", "z1"]
        cluster.sandbox.spawn(command, f"{CLUSTER_DIR}/z1.out.log")
        cluster.output_of("until sinfo -h -n z1 -o %T | grep -q idle; do sleep 0.2; done")
        for nodes in (["z1"], ["n1", "z1"], ["n2", "z1"]):  # With TreeWidth=1 the first node forwards the launch.
            assert cluster.output_of(f"srun -p all -w {','.join(nodes)} {PRINT_NODE}") == nodes

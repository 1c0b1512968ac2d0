"""srun reaches dynamic nodes, which are not in its slurm.conf."""

import pytest

from tests.support.slurm.cluster import ALL_RELEASES
from tests.support.slurm.flurm_cluster import PROGRAMS, FlurmCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
SITE_CONF = ("MaxNodeCount=8", "TreeWidth=65533", "PartitionName=all Nodes=ALL")
SPOOL = f"{CLUSTER_DIR}/spool.dyn1"
PRINT_NODE = "printenv SLURMD_NODENAME"


@pytest.mark.parametrize("release", ALL_RELEASES)
def test_srun_runs_on_dynamic_node(release):
    if reason := skip_reason(release):
        pytest.skip(reason)
    with FlurmCluster(release, SITE_CONF) as cluster:
        args = f"--foreground -Z -N dyn1 --controller 127.0.0.1:6817 --munge-key {MUNGE_KEY} --spool-dir {SPOOL}"
        cluster.sandbox.spawn([str(PROGRAMS / "flurmd"), *args.split()], f"{CLUSTER_DIR}/dyn1.out.log")
        assert cluster.client("until sinfo -h -n dyn1 -o %T | grep -q idle; do sleep 0.2; done").exit == 0
        for command, nodes in (
            (f"srun -p all -w dyn1 {PRINT_NODE}", ["dyn1"]),
            (f"srun -p all -w n1,dyn1 {PRINT_NODE}", ["dyn1", "n1"]),
            (f"salloc -Q -p all -w n1,dyn1 srun {PRINT_NODE}", ["dyn1", "n1"]),
            (f"sbatch -Q --wait -p all -w n1,dyn1 -o out --wrap 'srun {PRINT_NODE}'; cat out", ["dyn1", "n1"]),
        ):
            result = cluster.client(command, "alice", timeout_s=60)
            assert (sorted(result.stdout.split()), result.exit) == (nodes, 0), command + result.stderr

"""srun finds nodes that have joined by themselves, which its slurm.conf knows nothing of."""

import pytest

from tests.slurm.cluster import ALL_RELEASES
from tests.slurm.flurm_cluster import PROGRAMS, FlurmCluster
from tests.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
SITE = ("MaxNodeCount=8", "TreeWidth=65533", "PartitionName=all Nodes=ALL")
SPOOL = f"{CLUSTER_DIR}/spool.dyn1"
TELL = "printenv SLURMD_NODENAME"


@pytest.mark.parametrize("release", ALL_RELEASES)
def test_srun_runs_on_a_node_that_has_joined(release):
    if reason := why_not(release):
        pytest.skip(reason)
    with FlurmCluster(release, SITE) as cluster:
        words = f"--foreground -Z -N dyn1 --controller 127.0.0.1:6817 --munge-key {MUNGE_KEY} --spool-dir {SPOOL}"
        cluster.sandbox.spawn([str(PROGRAMS / "flurmd"), *words.split()], f"{CLUSTER_DIR}/dyn1.out.log")
        assert cluster.client("until sinfo -h -n dyn1 -o %T | grep -q idle; do sleep 0.2; done").exit == 0
        for command, nodes in (
            (f"srun -p all -w dyn1 {TELL}", ["dyn1"]),
            (f"srun -p all -w n1,dyn1 {TELL}", ["dyn1", "n1"]),
            (f"salloc -Q -p all -w n1,dyn1 srun {TELL}", ["dyn1", "n1"]),
            (f"sbatch -Q --wait -p all -w n1,dyn1 -o out --wrap 'srun {TELL}'; cat out", ["dyn1", "n1"]),
        ):
            done = cluster.client(command, "alice", timeout_s=60)
            assert (sorted(done.stdout.split()), done.exit) == (nodes, 0), command + done.stderr

"""Settings typical of cloud and Kubernetes vendors run jobs on static nodes, without cgroups or accounting."""

import pytest

from tests.support.slurm.flurm_cluster import FlurmCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
SITES = {
    "toolkit": (
        "LaunchParameters=enable_nss_slurm,use_interactive_step",
        "SlurmctldParameters=cloud_dns,enable_configless,idle_on_node_suspend",
        "TopologyParam=SwitchAsNodeRank",
        "ResumeProgram=/bin/true",
        "SuspendProgram=/bin/true",
        "PartitionName=site Nodes=pool SuspendTime=900 OverSubscribe=Exclusive Topology=topology/tree",
    ),
    "soperator": (
        "PowerAction=handover Location=slurmd Program=/bin/true",
        "SlurmctldParameters=conmgr_max_connections=256",
        "PreemptType=preempt/partition_prio",
        "PreemptMode=REQUEUE",
        "PartitionName=site Nodes=pool OverSubscribe=YES PriorityTier=5",
    ),
    "slinky": (
        "AuthType=auth/slurm",
        "CredType=cred/slurm",
        "AuthInfo=use_client_ids",
        "SlurmctldParameters=enable_configless,reconfig_on_restart",
        "MaxNodeCount=64",
        "PartitionName=site Nodes=pool",
    ),
}
TOPOLOGY = "- {topology: topology/tree, cluster_default: true, tree: {switches: [{switch: s, nodes: 'n[1-4]'}]}}\n"


class VendorCluster(FlurmCluster):
    def start(self):
        self.sandbox.write("/etc/slurm/slurm.key", "k" * 64, mode=0o600)
        self.sandbox.write("/etc/slurm/topology.yaml", TOPOLOGY)
        super().start()


@pytest.mark.parametrize("daemon", ["slurmd", "flurmd"])
@pytest.mark.parametrize("site", SITES)
def test_batch_job_runs_a_step_on_two_nodes(site, daemon):
    if reason := skip_reason("26.05"):
        pytest.skip(reason)
    with VendorCluster("26.05", ("NodeSet=pool Nodes=n[1-2]", *SITES[site]), daemon == "slurmd") as cluster:
        job = "sbatch -Q --wait -p site -N2 -o out --wrap 'srun printenv SLURMD_NODENAME'; sort out"
        result = cluster.client(job, "alice", timeout_s=60)
        assert result.stdout.split() == ["n1", "n2"], result.stderr + cluster.logs()

"""Tests of a node-by-node migration: slurmctld with slurmd on some nodes and flurmd on the others."""

import pytest

from tests.support.flurmd.slurmctld_cluster import SlurmctldWithFlurmd, needs_slurmctld
from tests.support.slurm import chroots
from tests.support.slurm.real_slurmd import start_real_slurmd
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

pytestmark = [*needs_slurmctld, thorough_only]
NINE_NODE_CONF = ("PrologFlags=Contain", "NodeName=n[5-9] NodeHostname=ctl NodeAddr=127.0.0.1 Port=[17005-17009]")


class MixedCluster(SlurmctldWithFlurmd):
    """A cluster with flurmd on n2, n4 and n6, and slurmd on the other nodes."""

    def start_node(self, node: str, *extra_args: str) -> None:
        if node in ("n2", "n4", "n6"):
            super().start_node(node, *extra_args)
        else:
            start_real_slurmd(self.sandbox, node, self.sandbox.read("/etc/slurm/slurm.conf"), self.foreign)


def start_mixed_cluster(release: str, *conf: str) -> MixedCluster:
    if not (root := chroots.BY_RELEASE[release]).is_ready():
        pytest.skip(f"no Slurm {release} in {root.directory()}")
    return MixedCluster(release, conf)


@pytest.fixture(scope="module")
def slurm():
    with start_mixed_cluster("26.05", *NINE_NODE_CONF) as cluster:
        for node in ("n5", "n6", "n7", "n8", "n9"):
            cluster.start_node(node)
        cluster.await_text("<(sinfo -h -p all -o '%D %T')", "9 idle")
        yield cluster


def test_a_step_within_a_job_runs_on_both_daemons(slurm):
    result = slurm.client("salloc -Q -w n1,n2 srun echo hello", user="alice")
    assert (result.exit, result.stdout) == (0, "hello\nhello\n"), result.stderr


def test_prolog_of_non_exclusive_job_sees_exclusive_no(slurm):
    prolog = "#!/bin/sh\necho $SLURM_JOB_EXCLUSIVE > /mnt/told.$SLURMD_NODENAME\n"
    slurm.sandbox.write(f"{CLUSTER_DIR}/prolog", prolog, mode=0o755)
    slurm.await_state(slurm.submit("-w n1,n2 --wrap true"), "COMPLETED")
    slurm.await_text("/mnt/told.n2", "NO\n")


def test_steps_still_run_after_failed_memory_reduction(slurm):
    job = slurm.submit("-w n2 --mem=200 -o less --wrap 'echo begun; sleep 600'")
    slurm.await_text("/mnt/alice/less", "begun")
    slurm.client(f"scontrol update job={job} minmemorynode=100")
    slurm.await_text(f"<(scontrol show job {job})", "failed_on_node_n2")
    result = slurm.client(f"srun --jobid={job} --mem=50 echo ok; scancel {job}", user="alice")
    assert result.stdout == "ok\n", result.stderr


def test_slurmd_does_not_hang_waiting_for_step_completion_from_flurmd(slurm):
    result = slurm.client("salloc -Q -p all -N9 --exclusive sh -c 'srun -n18 true && srun -n18 true'", user="alice")
    assert result.exit == 0, result.stderr
    slurm.await_text("<(sinfo -h -p all -o '%D %T')", "9 idle")


def test_stepmgr_works_on_slurmd_and_is_reported_unsupported_on_flurmd():
    with start_mixed_cluster("24.11", "PrologFlags=Contain", "SlurmctldParameters=enable_stepmgr") as slurm:
        assert "do not use enable_stepmgr" in slurm.sandbox.read(f"{CLUSTER_DIR}/n2.out.log")
        assert "do not use enable_stepmgr" in slurm.client("srun -w n2 true", user="alice").stderr
        result = slurm.client("salloc -Q -w n1,n2 sh -c 'srun true && srun echo again'", user="alice")
        assert (result.exit, result.stdout) == (0, "again\nagain\n"), result.stderr

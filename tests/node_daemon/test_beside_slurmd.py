"""A site that moves node by node: slurmctld, with slurmd on some nodes and flurmd on the others."""

import pytest

from tests.node_daemon.flurm_nodes import FlurmNodes, needs_slurmctld
from tests.slurm import roots
from tests.slurm.real_slurmd import start_real_slurmd
from tests.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

pytestmark = [*needs_slurmctld, thorough_only]
WIDE = ("PrologFlags=Contain", "NodeName=n[5-9] NodeHostname=ctl NodeAddr=127.0.0.1 Port=[17005-17009]")


class Mixed(FlurmNodes):
    """n2, n4 and n6 have flurmd."""

    def start_node(self, node: str, *more: str) -> None:
        if node in ("n2", "n4", "n6"):
            super().start_node(node, *more)
        else:
            start_real_slurmd(self.sandbox, node, self.sandbox.read("/etc/slurm/slurm.conf"), self.foreign)


def mixed(release: str, *conf: str) -> Mixed:
    if not (root := roots.BY_RELEASE[release]).ready():
        pytest.skip(f"no Slurm {release} in {root.directory()}")
    return Mixed(release, conf)


@pytest.fixture(scope="module")
def slurm():
    with mixed("26.05", *WIDE) as cluster:
        for node in ("n5", "n6", "n7", "n8", "n9"):
            cluster.start_node(node)
        cluster.await_text("<(sinfo -h -p all -o '%D %T')", "9 idle")
        yield cluster


def test_a_step_within_a_job_runs_on_both_daemons(slurm):
    done = slurm.client("salloc -Q -w n1,n2 srun echo hello", user="alice")
    assert (done.exit, done.stdout) == (0, "hello\nhello\n"), done.stderr


def test_a_prolog_is_not_told_that_a_shared_node_is_the_jobs_own(slurm):
    prolog = "#!/bin/sh\necho $SLURM_JOB_EXCLUSIVE > /mnt/told.$SLURMD_NODENAME\n"
    slurm.sandbox.write(f"{CLUSTER_DIR}/prolog", prolog, mode=0o755)
    slurm.await_state(slurm.submit("-w n1,n2 --wrap true"), "COMPLETED")
    slurm.await_text("/mnt/told.n2", "NO\n")


def test_a_job_that_was_to_have_less_memory_goes_on_with_its_steps(slurm):
    job = slurm.submit("-w n2 --mem=200 -o less --wrap 'echo begun; sleep 600'")
    slurm.await_text("/mnt/alice/less", "begun")
    slurm.client(f"scontrol update job={job} minmemorynode=100")
    slurm.await_text(f"<(scontrol show job {job})", "failed_on_node_n2")
    done = slurm.client(f"srun --jobid={job} --mem=50 echo ok; scancel {job}", user="alice")
    assert done.stdout == "ok\n", done.stderr


def test_no_slurmd_waits_for_the_end_of_a_flurmd_below_it(slurm):
    done = slurm.client("salloc -Q -p all -N9 --exclusive sh -c 'srun -n18 true && srun -n18 true'", user="alice")
    assert done.exit == 0, done.stderr
    slurm.await_text("<(sinfo -h -p all -o '%D %T')", "9 idle")


def test_steps_that_a_slurmd_manages_end_and_srun_is_told_that_flurmd_manages_none():
    with mixed("24.11", "PrologFlags=Contain", "SlurmctldParameters=enable_stepmgr") as slurm:
        assert "do not use enable_stepmgr" in slurm.sandbox.read(f"{CLUSTER_DIR}/n2.out.log")
        assert "do not use enable_stepmgr" in slurm.client("srun -w n2 true", user="alice").stderr
        done = slurm.client("salloc -Q -w n1,n2 sh -c 'srun true && srun echo again'", user="alice")
        assert (done.exit, done.stdout) == (0, "again\nagain\n"), done.stderr

"""The examples of docs/user-guide/gpus.md, and what docs/administration/resources.md says about `flurmd`."""

import re
from pathlib import Path

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
PAGE = (Path(__file__).parents[3] / "docs" / "user-guide" / "gpus.md").read_text()
CONF = (
    "GresTypes=gpu", "AccountingStorageTRES=gres/gpu", "gres.conf: Name=gpu File=/mnt/dev/card[0-1]",
    "JobContainerType=job_container/tmpfs", "job_container.conf: Dirs=/dev/shm,/mnt/scratch",
    "Prolog=/mnt/root/prolog", "PrologFlags=Contain",
)  # fmt: skip
WITH_TIMEOUT = "timeout -s KILL 20"
"""If two components fail at once, srun 22.05 occasionally hangs on a thread of its PMIx plugin."""


@pytest.fixture(scope="module")
def cluster():
    if reason := accounting_skip_reason("22.05"):
        pytest.skip(reason)
    with AccountingSandbox(Deployment("embedded", controller="flurm"), conf=CONF) as site:
        site.write("/mnt/root/prolog", "#!/bin/sh\necho $SLURM_JOB_GPUS > /mnt/root/told\n", mode=0o755)
        site.check_output("mkdir -m 1777 /mnt/scratch")
        yield site


def test_first_gpu_example_runs(cluster):
    output = cluster.check_output("set -e\n" + re.search("```sh\n(.*?)```", PAGE, re.S)[1], "alice")
    assert {"gpu:2", "0,1", "0", "1"} <= set(output.split()) and "gres/gpu=2" in output


def test_without_cgroups_environment_hides_gpus_and_status_warns(cluster):
    assert cluster.check_output("CUDA_VISIBLE_DEVICES=1 srun printenv CUDA_VISIBLE_DEVICES") == "\n"
    cluster.wait_until("FLURM_CONF=/mnt/cluster/flurm.toml flurm status | grep -q 'no cgroups  for devices on 2 nodes'")


def test_prolog_gets_slurm_job_gpus(cluster):
    assert cluster.check_output("srun -G 2 cat told") == "0,1\n"


@pytest.mark.keys("JobContainerType")
def test_steps_share_private_directories_that_are_removed_with_job(cluster):
    steps = "srun mkdir -m 0 /mnt/scratch/hers; srun ls /mnt/scratch; test ! -e /mnt/scratch/hers"
    assert cluster.check_output(f"salloc -Q sh -c '{steps}' && srun ls /mnt/scratch", "alice") == "hers\n"
    cluster.wait_until('[ -z "$(find /mnt/scratch /dev/shm -mindepth 1)" ]')


def test_flurm_sbatch_merges_components_from_command_line_and_script(cluster):
    script = r"#!/bin/sh\n#SBATCH -o out\n#SBATCH hetjob\n#SBATCH -n 2\nsrun --het-group 1 printenv SLURMD_NODENAME\n"
    assert (
        cluster.check_output(f"printf '{script}' > het; flurm sbatch -QW -w n2 : -w n1 het; cat out", "alice")
        == "n1\nn1\n"
    )


@pytest.mark.parametrize("prefix", ["", "salloc -N2"])
def test_pmix_is_rejected_for_het_steps(cluster, prefix):
    srun = f"{prefix} {WITH_TIMEOUT} srun --mpi=pmix -N1 touch ran : -N1 touch ran"
    output = cluster.check_output(f"grep -m1 'Application launch failed' <({srun} 2>&1)", "alice")
    cluster.check_output("scancel -u alice")
    assert "not supported" in output and cluster.try_run("test -e ran", "alice").exit == 1

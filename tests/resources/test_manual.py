"""The examples of docs/user-guide/gpus.md, and what docs/administration/resources.md says about `flurmd`."""

import re
from pathlib import Path

import pytest

from tests.accounting.office import Cast, Office, why_not
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
PAGE = (Path(__file__).parents[2] / "docs" / "user-guide" / "gpus.md").read_text()
CONF = (
    "GresTypes=gpu", "AccountingStorageTRES=gres/gpu", "gres.conf: Name=gpu File=/mnt/dev/card[0-1]",
    "JobContainerType=job_container/tmpfs", "job_container.conf: Dirs=/dev/shm,/mnt/scratch",
    "Prolog=/mnt/root/prolog", "PrologFlags=Contain",
)  # fmt: skip
BOUNDED = "timeout -s KILL 20"
"""When two parts fail at once, srun 22.05 now and then waits for ever for a thread of its own PMIx plugin."""


@pytest.fixture(scope="module")
def office():
    if reason := why_not("22.05"):
        pytest.skip(reason)
    with Office(Cast("embedded", controller="flurm"), conf=CONF) as site:
        site.write("/mnt/root/prolog", "#!/bin/sh\necho $SLURM_JOB_GPUS > /mnt/root/told\n", mode=0o755)
        site.does("mkdir -m 1777 /mnt/scratch")
        yield site


def test_the_first_steps(office):
    printed = office.does("set -e\n" + re.search("```sh\n(.*?)```", PAGE, re.S)[1], "alice")
    assert {"gpu:2", "0,1", "0", "1"} <= set(printed.split()) and "gres/gpu=2" in printed


def test_without_control_groups_the_environment_hides_cards_and_the_status_says_so(office):
    assert office.does("CUDA_VISIBLE_DEVICES=1 srun printenv CUDA_VISIBLE_DEVICES") == "\n"
    office.until("FLURM_CONF=/mnt/cluster/flurm.toml flurm status | grep -q 'no cgroups  for devices on 2 nodes'")


def test_a_prolog_is_told_the_cards(office):
    assert office.does("srun -G 2 cat told") == "0,1\n"


@pytest.mark.keys("JobContainerType")
def test_a_jobs_steps_have_folders_in_common_that_go_with_the_job(office):
    steps = "srun mkdir -m 0 /mnt/scratch/hers; srun ls /mnt/scratch; test ! -e /mnt/scratch/hers"
    assert office.does(f"salloc -Q sh -c '{steps}' && srun ls /mnt/scratch", "alice") == "hers\n"
    office.until('[ -z "$(find /mnt/scratch /dev/shm -mindepth 1)" ]')


def test_flurms_sbatch_takes_parts_from_its_line_and_from_the_script(office):
    script = r"#!/bin/sh\n#SBATCH -o out\n#SBATCH hetjob\n#SBATCH -n 2\nsrun --het-group 1 printenv SLURMD_NODENAME\n"
    assert office.does(f"printf '{script}' > het; flurm sbatch -QW -w n2 : -w n1 het; cat out", "alice") == "n1\nn1\n"


@pytest.mark.parametrize("around", ["", "salloc -N2"])
def test_what_is_not_there_for_parts_is_refused(office, around):
    srun = f"{around} {BOUNDED} srun --mpi=pmix -N1 touch ran : -N1 touch ran"
    told = office.does(f"grep -m1 'Application launch failed' <({srun} 2>&1)", "alice")
    office.does("scancel -u alice")
    assert "not supported" in told and office.tries("test -e ran", "alice").exit == 1

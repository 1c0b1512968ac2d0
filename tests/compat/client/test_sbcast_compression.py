"""Slurm's slurmd reads the LZ4 blocks of FLURM's sbcast. tests/compat/flurmd/test_srun.py has the other direction."""

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]


@pytest.mark.parametrize("release", ["22.05", "24.11", "26.05"])
def test_slurmd_receives_compressed_file_intact(release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    with AccountingSandbox(Deployment("slurmdbd", "mariadb", "slurmctld", "slurmd"), release) as slurm:
        slurm.check_output("(seq 400000; head -c 3000000 /dev/urandom; seq 1000) > large", "alice")
        slurm.check_output("flurm salloc -Q -N1 flurm sbcast -C -s 1m large $PWD/packed", "alice", host=True)
        slurm.check_output("cmp large packed", "alice")

"""The parts of a heterogeneous job have private folders of their own."""

import pytest

from tests.accounting.office import Cast, Office, why_not
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm


@thorough_only
def test_sbcast_reaches_the_private_folder_of_each_part():
    if reason := why_not("22.05"):
        pytest.skip(reason)
    folders = "job_container.conf: BasePath=/mnt/cluster Dirs=/mnt/bob"
    conf = ("PrologFlags=Contain", "JobContainerType=job_container/tmpfs", folders)
    with Office(Cast("embedded", "sqlite", "flurm"), conf=conf) as office:
        script = "echo sent > file; sbcast file /mnt/bob/copy; srun --het-group=0,1 cat /mnt/bob/copy"
        done = office.tries(f"sbatch -W -Q -o out -w n1 : -w n2 --wrap '{script}' > /dev/null; cat out", "alice")
        assert done.stdout == "sent\nsent\n"

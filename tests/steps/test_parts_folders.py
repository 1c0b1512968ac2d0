"""The parts of a heterogeneous job have private folders of their own."""

import pytest

from tests.accounting.office import Cast, Office, why_not
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

# Slurm's commands refuse the file without the flag, so the controller alone reads it so.
ANNOUNCE_NO_JOBS = """cd /etc/slurm; cp slurm.conf /mnt/whole.conf; sed -i /PrologFlags/d slurm.conf
SLURM_CONF=/mnt/whole.conf scontrol reconfigure
while SLURM_CONF=/mnt/whole.conf scontrol show config | grep -q 'PrologFlags.*Contain'; do sleep 0.1; done
cp /mnt/whole.conf new; mv new slurm.conf"""


@thorough_only
@pytest.mark.parametrize("is_announced", [True, False], ids=["announced", "unheard of"])
def test_sbcast_reaches_the_private_folder_of_each_part(is_announced):
    """A file may overtake the word that tells a node of its part."""
    if reason := why_not("22.05"):
        pytest.skip(reason)
    folders = "job_container.conf: BasePath=/mnt/cluster Dirs=/mnt/bob"
    conf = ("PrologFlags=Contain", "JobContainerType=job_container/tmpfs", folders)
    with Office(Cast("embedded", "sqlite", "flurm"), conf=conf) as office:
        if not is_announced:
            office.does(ANNOUNCE_NO_JOBS)
        script = "echo sent > file; sbcast file /mnt/bob/copy; srun --het-group=0,1 cat /mnt/bob/copy"
        done = office.tries(f"sbatch -W -Q -o out -w n1 : -w n2 --wrap '{script}' > /dev/null; cat out", "alice")
        assert done.stdout == "sent\nsent\n"

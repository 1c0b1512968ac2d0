"""Each component of a heterogeneous job has its own private directories."""

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

# Slurm's commands reject this slurm.conf without PrologFlags, so only the controller reads the edited file.
DISABLE_PROLOG_LAUNCH = """cd /etc/slurm; cp slurm.conf /mnt/whole.conf; sed -i /PrologFlags/d slurm.conf
SLURM_CONF=/mnt/whole.conf scontrol reconfigure
while SLURM_CONF=/mnt/whole.conf scontrol show config | grep -q 'PrologFlags.*Contain'; do sleep 0.1; done
cp /mnt/whole.conf new; mv new slurm.conf"""


@thorough_only
@pytest.mark.parametrize("is_announced", [True, False], ids=["announced", "unheard of"])
def test_sbcast_reaches_private_directory_of_each_component(is_announced):
    """The file may arrive before the message that notifies a node of its component."""
    if reason := accounting_skip_reason("22.05"):
        pytest.skip(reason)
    container_conf = "job_container.conf: BasePath=/mnt/cluster Dirs=/mnt/bob"
    conf = ("PrologFlags=Contain", "JobContainerType=job_container/tmpfs", container_conf)
    with AccountingSandbox(Deployment("embedded", "sqlite", "flurm"), conf=conf) as cluster:
        if not is_announced:
            cluster.check_output(DISABLE_PROLOG_LAUNCH)
        script = "echo sent > file; sbcast file /mnt/bob/copy; srun --het-group=0,1 cat /mnt/bob/copy"
        result = cluster.try_run(f"sbatch -W -Q -o out -w n1 : -w n2 --wrap '{script}' > /dev/null; cat out", "alice")
        assert result.stdout == "sent\nsent\n"

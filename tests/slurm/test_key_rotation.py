"""A site with slurm.jwks goes to another key while a job runs: Slurm's commands and slurmd beside FLURM's daemons."""

import pytest

from tests.accounting.office import Cast, Office, why_not
from tests.config.test_key_set import entry, key_set
from tests.slurm.real_slurmd import await_node, start_real_slurmd
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

KEYS = "/etc/slurm/slurm.jwks"
OLD, NEW = entry("old"), entry("new~~~")  # of which base64 has a sign that the two alphabets write differently


class Site(Office):
    def start_keeper(self, name):
        self.write(KEYS, key_set(OLD), mode=0o600)
        self.run("echo AuthType=auth/slurm >> /etc/slurm/slurmdbd.conf")
        start_real_slurmd(self, "n2", self.read("/etc/slurm/slurm.conf"), foreign=True)  # it makes the commands' tokens
        super().start_keeper(name)


@thorough_only
@pytest.mark.parametrize("release", ["24.11", "26.05"])
def test_a_cluster_goes_to_another_key_without_a_restart(release):
    if reason := why_not(release):
        pytest.skip(reason)
    cast = Cast("flurmdbd", "sqlite", "flurm", "flurmd")
    with Site(cast, release, ("AuthType=auth/slurm", "CredType=cred/slurm"), nodes=("n1",)) as site:
        await_node(site, "n2", foreign=True)
        site.does("sbatch -Q -J long -w n1 --wrap 'until [ -e over ]; do sleep 0.1; done'", "alice")
        for keys in ((OLD, NEW), (OLD, NEW | {"use": "default"}), (NEW,)):
            site.write(KEYS, key_set(*keys), mode=0o600)
            site.does("sacctmgr -i reconfigure; scontrol reconfigure")
            site.until("timeout 10 srun -w n[1-2] true")
            assert site.does("srun -w n[1-2] id -un", "alice") == "alice\n" * 2
        site.does("touch over", "alice")
        site.until("sacct -anX --name long -o state | grep -q COMPLETED")
        for keys, is_believed in ((NEW, True), (OLD, False)):  # as root, our commands sign with what the file has now
            site.write(KEYS, key_set(keys), mode=0o600)
            for command in ("squeue", "sacctmgr list tres"):
                assert (site.tries(f"flurm {command}", host=True).exit == 0) is is_believed, command

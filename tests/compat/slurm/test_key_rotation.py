"""Rotation of slurm.jwks keys while a job runs, with Slurm's commands and slurmd next to FLURM's daemons."""

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.support.config.jwks import make_jwk, make_jwks
from tests.support.slurm.real_slurmd import start_real_slurmd, wait_for_node_state
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

JWKS_PATH = "/etc/slurm/slurm.jwks"
# The new key's base64 form differs between the standard and URL-safe alphabets.
OLD, NEW = make_jwk("old"), make_jwk("new~~~")


class JwksCluster(AccountingSandbox):
    def start_dbd(self, name):
        self.write(JWKS_PATH, make_jwks(OLD), mode=0o600)
        self.run("echo AuthType=auth/slurm >> /etc/slurm/slurmdbd.conf")
        # slurmd issues the tokens for the commands.
        start_real_slurmd(self, "n2", self.read("/etc/slurm/slurm.conf"), foreign=True)
        super().start_dbd(name)


@thorough_only
@pytest.mark.parametrize("release", ["24.11", "26.05"])
def test_key_is_rotated_without_restart(release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    daemons = Deployment("flurmdbd", "sqlite", "flurm", "flurmd")
    with JwksCluster(daemons, release, ("AuthType=auth/slurm", "CredType=cred/slurm"), nodes=("n1",)) as site:
        wait_for_node_state(site, "n2", foreign=True)
        site.check_output("sbatch -Q -J long -w n1 --wrap 'until [ -e over ]; do sleep 0.1; done'", "alice")
        for keys in ((OLD, NEW), (OLD, NEW | {"use": "default"}), (NEW,)):
            site.write(JWKS_PATH, make_jwks(*keys), mode=0o600)
            site.check_output("sacctmgr -i reconfigure; scontrol reconfigure")
            site.wait_until("timeout 10 srun -w n[1-2] true")
            assert site.check_output("srun -w n[1-2] id -un", "alice") == "alice\n" * 2
        site.check_output("touch over", "alice")
        site.wait_until("sacct -anX --name long -o state | grep -q COMPLETED")
        # Run as root, FLURM's commands sign with the key that is currently in the file.
        for keys, is_authenticated in ((NEW, True), (OLD, False)):
            site.write(JWKS_PATH, make_jwks(keys), mode=0o600)
            for command in ("squeue", "sacctmgr list tres"):
                assert (site.try_run(f"flurm {command}", host=True).exit == 0) is is_authenticated, command

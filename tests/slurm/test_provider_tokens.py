"""Tokens of an identity provider in SLURM_JWT: FLURM believes those that slurmctld does, and for the same user."""

import time

import pytest

from tests.accounting.office import Cast, Office, why_not
from tests.config.test_provider import published, token
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

KEYS = "/etc/slurm/provider.json"
LINES = ("AuthAltTypes=auth/jwt", f"AuthAltParameters=jwks={KEYS},userclaimfield=login")


class Site(Office):
    def start_keeper(self, name):
        self.write(KEYS, published("a"))
        self.write("/etc/slurm/slurmdbd.conf", "\n".join([self.read("/etc/slurm/slurmdbd.conf"), *LINES]), mode=0o600)
        super().start_keeper(name)

    def believed(self, signer="a", own=False, **claims):
        """Whose the job is that is submitted with such a token, and whether the accounting daemon answers to it."""
        holder = f"SLURM_JWT={token(signer, now_s=int(time.time()), **claims)}"
        job = self.tries(f"{holder} {'flurm ' * own}sbatch --parsable -H --wrap true", "bob", host=own).stdout.strip()
        owner = self.does(f"squeue -h -j {job} -o %u").strip() if job else None
        return owner, "cpu" in self.tries(f"{holder} sacctmgr -n list tres", "bob").stdout


@thorough_only
@pytest.mark.keys("AuthAltParameters.jwks", "AuthAltParameters.userclaimfield")
@pytest.mark.parametrize("controller", ["flurm", "slurmctld"])
def test_a_providers_token_speaks_for_its_user_until_its_key_is_taken_out(controller):
    if reason := why_not("24.11"):
        pytest.skip(reason)
    with Site(Cast("flurmdbd", "sqlite", controller), "24.11", LINES, nodes=()) as site:
        assert site.believed(login="alice") == site.believed(own=True, login="alice") == ("alice", True)
        assert site.believed(login="alice", username="bob") == ("bob", True)
        assert site.believed(sun="alice", username="bob") == ("alice", True)
        assert site.believed("b", login="alice") == site.believed(sub="alice") == (None, False)
        assert "SLURM_JWT" not in site.tries("scontrol token").stdout
        site.write(KEYS, published("b"))
        assert site.tries("flurm sacctmgr reconfigure", "bob", host=True).exit == 1
        site.does("flurm sacctmgr reconfigure && flurm scontrol reconfigure", host=True)
        assert (site.believed("b", login="alice"), site.believed(login="alice")) == (("alice", True), (None, False))

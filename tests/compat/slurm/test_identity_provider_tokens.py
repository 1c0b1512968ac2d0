"""Identity provider tokens in SLURM_JWT: FLURM accepts the same tokens as slurmctld, as the same user."""

import time

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.support.config.jwks import provider_token, public_jwks
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

JWKS_PATH = "/etc/slurm/provider.json"
JWT_CONF = ("AuthAltTypes=auth/jwt", f"AuthAltParameters=jwks={JWKS_PATH},userclaimfield=login")


class JwtProviderCluster(AccountingSandbox):
    def start_dbd(self, name):
        self.write(JWKS_PATH, public_jwks("a"))
        self.write(
            "/etc/slurm/slurmdbd.conf", "\n".join([self.read("/etc/slurm/slurmdbd.conf"), *JWT_CONF]), mode=0o600
        )
        super().start_dbd(name)

    def try_token(self, signer="a", use_flurm=False, **claims):
        """Submit a job with a token; return its owner (None if rejected) and whether flurmdbd accepts the token."""
        token_env = f"SLURM_JWT={provider_token(signer, now_s=int(time.time()), **claims)}"
        job = self.try_run(
            f"{token_env} {'flurm ' * use_flurm}sbatch --parsable -H --wrap true", "bob", host=use_flurm
        ).stdout.strip()
        owner = self.check_output(f"squeue -h -j {job} -o %u").strip() if job else None
        return owner, "cpu" in self.try_run(f"{token_env} sacctmgr -n list tres", "bob").stdout


@thorough_only
@pytest.mark.keys("AuthAltParameters.jwks", "AuthAltParameters.userclaimfield")
@pytest.mark.parametrize("controller", ["flurm", "slurmctld"])
def test_provider_token_authenticates_user_until_key_is_removed(controller):
    if reason := accounting_skip_reason("24.11"):
        pytest.skip(reason)
    with JwtProviderCluster(Deployment("flurmdbd", "sqlite", controller), "24.11", JWT_CONF, nodes=()) as site:
        assert site.try_token(login="alice") == site.try_token(use_flurm=True, login="alice") == ("alice", True)
        assert site.try_token(login="alice", username="bob") == ("bob", True)
        assert site.try_token(sun="alice", username="bob") == ("alice", True)
        assert site.try_token("b", login="alice") == site.try_token(sub="alice") == (None, False)
        assert "SLURM_JWT" not in site.try_run("scontrol token").stdout
        site.write(JWKS_PATH, public_jwks("b"))
        assert site.try_run("flurm sacctmgr reconfigure", "bob", host=True).exit == 1
        site.check_output("flurm sacctmgr reconfigure && flurm scontrol reconfigure", host=True)
        assert (site.try_token("b", login="alice"), site.try_token(login="alice")) == (("alice", True), (None, False))

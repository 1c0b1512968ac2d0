"""Tokens, web logins and HTTPS work on every controller of a cluster made by `flurm init` and `flurm join`."""

import re

import pytest

from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.rest.server import SLURM
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]
CURL = "curl -sS --fail-with-body --noproxy '*' --cacert /var/lib/flurm/tls/ca.pem"


@pytest.mark.parametrize("has_key_file", [False, True])
def test_login_of_one_controller_works_on_the_other(has_key_file):
    with Network() as network:
        first, second = network.add("ctl1"), network.add("ctl2")
        if has_key_file:
            first.check("mkdir -p /etc/flurm; umask 077; head -c 32 /dev/urandom > /etc/flurm/jwt.key")
            first.path("/etc/flurm/flurm.toml").write_text('[flurm]\njwt_key = "/etc/flurm/jwt.key"\n')
        _, join = first.init()
        assert "also needs" in first.run("flurm config set oidc_issuer=https://127.0.0.1:1").stderr
        first.check("flurm config set http_host=0.0.0.0 http_cluster_certificate=true auth_alt_types=jwt")
        first.check("flurm stop; flurm start")
        second.check(join)

        url, token = first.check("flurm login", "alice").strip().split("/login#")
        assert url == "https://10.0.0.1:9090"
        other = "https://10.0.0.2:9090"
        first.check(f"{CURL} -H 'X-SLURM-USER-TOKEN: {token}' {url}{SLURM}/jobs {other}{SLURM}/jobs")
        headers = first.check(f"{CURL} -i -H 'Origin: {url}' -d token={token} {url}/login")
        browser = f"{CURL} -b {re.search('set-cookie: ([^;]*)', headers)[1]}"
        assert "logged in as alice" in first.check(f"{browser} {other}/login")
        first.check(f"{browser} -H 'Origin: {other}' -d '' {other}/logout")
        wait_until(lambda: "logged in as" not in first.check(f"{browser} {url}/login"), TIMEOUT_S)

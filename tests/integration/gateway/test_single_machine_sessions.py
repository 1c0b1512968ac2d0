"""`flurm dev` and `flurm ssh` after `flurm start`, whose gateway is a Unix socket."""

import pytest

from tests.support.hosts import sessions
from tests.support.hosts.network import Network, needs_hosts
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, sessions.needs_ssh]


@pytest.mark.parametrize("user", ["alice", "root"])
def test_user_enters_a_job_of_a_personal_cluster(user):
    with Network(openssh := sessions.find_openssh(), has_slurm=False) as network:
        host = network.add("desk")
        host.check(sessions.show_openssh(openssh))
        host.check("flurm start; flurm dev -c1 --mem 200M; flurm ssh-config > config", user)
        assert host.check("flurm ssh dev 'id -un; pwd' 2>&1", user) == f"{user}\n/mnt/{user}\n"
        assert host.check("env -i /usr/bin/ssh -F config dev.flurm printenv SLURM_JOB_NAME 2>&1", user) == "dev\n"
        assert host.run(f"ssh -F ../{user}/config dev.flurm true", "bob").exit

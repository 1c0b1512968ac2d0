"""`flurm dev` and `flurm ssh` after `flurm start`, whose gateway is a Unix socket."""

import contextlib

import pytest

from tests.support.hosts import sessions
from tests.support.hosts.network import Network, needs_hosts
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, sessions.needs_ssh]


@contextlib.contextmanager
def desk():
    with Network(openssh := sessions.find_openssh(), has_slurm=False) as network:
        host = network.add("desk")
        host.check(sessions.show_openssh(openssh))
        yield host


@pytest.mark.parametrize("user", ["alice", "root"])
def test_user_enters_a_job_of_a_personal_cluster(user):
    with desk() as host:
        host.check("flurm start; flurm dev -c1 --mem 200M; flurm ssh-config > config", user)
        assert host.check("flurm ssh dev 'id -un; pwd' 2>&1", user) == f"{user}\n/mnt/{user}\n"
        assert host.check("env -i /usr/bin/ssh -F config dev.flurm printenv SLURM_JOB_NAME 2>&1", user) == "dev\n"
        assert host.run(f"ssh -F ../{user}/config dev.flurm true", "bob").exit


def test_root_with_a_locked_password_enters_a_job_and_sees_the_real_shadow_file():
    with desk() as host:
        host.check("usermod -p '!' root; flurm start; flurm dev -c1 --mem 200M")
        for _ in range(2):
            assert host.check("flurm ssh dev cat /etc/shadow") == host.check("cat /etc/shadow")
        assert host.check("grep -c '^root:!:' /etc/shadow") == "1\n"


def test_locked_password_is_named_where_root_cannot_mount():
    with desk() as host:
        host.check("usermod -p '!' root; setpriv --bounding-set -sys_admin flurm start")
        result = host.run("flurm dev -c1 --mem 200M && flurm ssh dev true")
        assert result.exit and "its password is locked" in result.stderr


def test_ssh_accepts_the_entry_whatever_the_umask():
    with desk() as host:
        host.check("flurm start; flurm dev -c1 --mem 200M", "alice")
        host.check("mkdir -p .ssh; umask 0; flurm ssh-config >> .ssh/config; ssh dev.flurm true", "alice")
        host.check("rm -r .ssh; umask 0; flurm ssh-config --install; ssh dev.flurm true", "alice")
        host.check("printf 'Host *\\n User nobody\\n' > .ssh/config; chmod 666 .ssh/config", "alice")
        assert host.check("flurm ssh-config --install > /dev/null; ssh dev.flurm id -un", "alice") == "alice\n"

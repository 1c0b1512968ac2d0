"""A lab whose hosts were installed one by one, so that their users have different uids, groups and homes.

    host    role                 alice                    bob
    one     controller and node  1001 /home/alice         1002 /home/bob
    two     controller           none                     1001 /home/bob
    three   controller           1002 /home/alice         1001 /home/bob
    node1   node                 1002, outside /home      1001, outside /home
    node2   node                 none                     1001 /home/bob

Both are in the group `vision`, whose gid differs too. Each host has its own /etc and its own homes.
"""

import shlex

from tests.support.hosts.network import Host, Network
from tests.support.slurm.sandbox import CommandResult
from tests.support.waiting import wait_until

MOUNT_HOMES = "mkdir -p /var/lib/homes /var/lib/other-homes; mount --bind /var/lib/homes /home"


def run_as(host: Host, user: str, command: str) -> CommandResult:
    """Run a shell command as whatever uid a user has on a host, in the user's home there."""
    home = f"$(getent passwd {user} | cut -d: -f6)"
    switch = f"setpriv --reuid {user} --regid $(id -g {user}) --init-groups"
    return host.run(f"{switch} env -C {home} HOME={home} USER={user} timeout 100 bash -ec {shlex.quote(command)}")


def check_as(host: Host, user: str, command: str) -> str:
    """Like `run_as`, for a command that must succeed. Return its standard output."""
    result = run_as(host, user, command)
    assert result.exit == 0, f"{user}@{host.name}: {command}: exit {result.exit}\n{result.stdout}{result.stderr}"
    return result.stdout


def wait_for(host: Host, user: str, command: str, text: str) -> str:
    """Repeat a command until its output contains a text, and return that output."""
    return wait_until(lambda: text in (output := run_as(host, user, command).stdout) and output, 90)


def install_accounts(host: Host, homes: str = "/home", **uids: int) -> None:
    """Replace a new host's ordinary accounts with these, whose homes no other host sees."""
    host.check(f"{MOUNT_HOMES}; sed -i -E '/^[^:]*:[^:]*:[0-9]{{4}}:/d' /etc/passwd /etc/group")
    host.check("rm -f /etc/shadow /etc/gshadow; pwconv")
    for user, uid in uids.items():
        host.check(f"useradd --create-home --base-dir {homes} --uid {uid} --shell /bin/bash {user}")


class MixedLab:
    """The hosts of the table above, with default settings."""

    def __init__(self, network: Network) -> None:
        self.network = network
        self.one = self.add_host("one", alice=1001, bob=1002)
        self.one.init("--with-node")
        self.two, self.three = self.add_host("two", bob=1001), self.add_host("three", alice=1002, bob=1001)
        self.node1 = self.add_host("node1", "/var/lib/other-homes", alice=1002, bob=1001)
        self.node2 = self.add_host("node2", bob=1001)
        for host in (self.two, self.three):
            self.join(host, "controller")
        for host in (self.node1, self.node2):
            self.join(host, "node")

    def add_host(self, name: str, homes: str = "/home", **uids: int) -> Host:
        """Boot a host whose only ordinary accounts are these."""
        host = self.network.add(name)
        install_accounts(host, homes, **uids)
        host.check(f"groupadd --gid {1100 + len(self.network.hosts)} --users '{','.join(uids)}' vision")
        return host

    def join(self, host: Host, role: str, options: str = "") -> None:
        """Add a host to the cluster."""
        host.check(f"flurm join {options} {self.one.check(f'flurm nodes token create --role {role}').strip()}")

    def boot(self, host: Host) -> None:
        """Start a node that was powered off, and its daemon."""
        host.boot()
        host.check(f"{MOUNT_HOMES}; flurmd")

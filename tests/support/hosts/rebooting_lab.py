"""Three joined machines with separate homes, whose stand-in for systemd can reboot them."""

import re
import time

import pytest

from tests.support.hosts.laptop import add_laptop, log_in
from tests.support.hosts.network import TIMEOUT_S, Host, Network
from tests.support.waiting import wait_until

_SYSTEMCTL = """\
#!/bin/sh
case $1 in
is-enabled) echo enabled;;
reboot) touch /var/lib/reboot-requested;;
*) exit 1;;
esac
"""


class RebootingLab:
    """The machines `gpu1` to `gpu3`, each a controller and a node."""

    def __init__(self, network: Network) -> None:
        self.network, self.hosts = network, {name: network.add(name) for name in ("gpu1", "gpu2", "gpu3")}
        self.first, *others = self.hosts.values()
        for host in self.hosts.values():
            _mount_homes(host)
        join = re.findall(r"flurm join eyJ\S+", self.first.check("flurm init --with-node"))[0]
        for host in others:
            host.check(join)
        wait_for(self.first, "flurm status", "1 machine may fail")

    def enable_service(self, name: str) -> None:
        """Make a machine look as if systemd started FLURM at boot."""
        host = self.hosts[name]
        host.path("/usr/local/bin/systemctl").write_text(_SYSTEMCTL)
        host.check("chmod 755 /usr/local/bin/systemctl; mkdir -p /run/systemd/system")

    def reboot_when_asked(self, name: str) -> None:
        """Wait until a machine calls `systemctl reboot`, and do what systemd would."""
        host = self.hosts[name]
        wait_until(host.path("/var/lib/reboot-requested").exists, TIMEOUT_S)
        host.check("rm /var/lib/reboot-requested")
        host.power_off()
        time.sleep(2)  # Boot times are whole seconds, and this one must be later than the request.
        host.boot()
        _mount_homes(host)
        # A time namespace gives the daemons the uptime of a machine that has just booted.
        host.check("unshare --time --boottime=-$(cut -d. -f1 /proc/uptime) --fork flurm start")


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        (lab := RebootingLab(network)).first.check("flurm remote enable")
        yield lab


@pytest.fixture(scope="module")
def laptop(lab):
    log_in(laptop := add_laptop(lab.network), lab.first, "alice")
    return laptop


def wait_for(host: Host, command: str, text: str, user: str = "root") -> str:
    """Repeat a command until its output or error output contains a text, and return both."""
    return wait_until(lambda: text in (output := host.run(f"{command} 2>&1", user).stdout) and output, TIMEOUT_S / 2)


def _mount_homes(host: Host) -> None:
    for user in ("alice", "bob"):
        host.check(
            f"install -d -o {user} -g {user} /var/lib/homes/{user}; mount --bind /var/lib/homes/{user} /mnt/{user}"
        )

"""A laptop on a `Network`. Its user dana has no account on the cluster, and it shares no home directory with it.

It accepts no connection, and can open none except to the gateways' port.

    controller.check("flurm remote enable")
    laptop = add_laptop(network)
    log_in(laptop, controller, "alice")
    assert laptop.check("flurm run id -un", "dana") == "alice\\n"
"""

import shutil

import pytest

from protocol.gateway import DEFAULT_PORT
from tests.support.hosts.network import HOST_USERS, Host, Network

USER = "dana"
needs_firewall = pytest.mark.skipif(not shutil.which("nft", path="/usr/sbin:/sbin"), reason="needs nftables")
_UID = HOST_USERS[USER]
_SET_UP = f"""
sed -i '/^\\(alice\\|bob\\|{USER}\\):/d; /^[^:]*:[^:]*:{_UID}:/d' /etc/passwd /etc/group
echo {USER}:x:{_UID}:{_UID}::/mnt/{USER}:/bin/sh >> /etc/passwd
echo {USER}:x:{_UID}: >> /etc/group
mkdir -p /mnt/{USER}
mount -t tmpfs -o mode=700,uid={_UID},gid={_UID} tmpfs /mnt/{USER}
for home in /mnt/alice /mnt/bob; do mount -t tmpfs -o ro tmpfs $home; done
nft -f - <<'END'
table inet laptop {{
    chain input {{ type filter hook input priority 0; policy drop; ct state established accept; iif lo accept; }}
    chain output {{ type filter hook output priority 0; policy drop; tcp dport {DEFAULT_PORT} accept; oif lo accept; }}
}}
END
"""


def add_laptop(network: Network, name: str = "laptop") -> Host:
    """Boot a laptop."""
    laptop = network.add(name)
    laptop.check(_SET_UP)
    return laptop


def log_in(laptop: Host, cluster_host: Host, user: str, options: str = "") -> str:
    """Log dana in as `user`, with the command that this user gets on a host of the cluster. Return its output."""
    return laptop.check(f"{cluster_host.check('flurm login --laptop', user).strip()} {options}", USER)

"""The managed configuration and DNS discovery on freshly installed hosts in a private network."""

import json

import pytest

from tests.support.config import dns_server
from tests.support.hosts.network import Host, Network, needs_hosts
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]
TIMEOUT_S = 60
DNS_LOG = "/var/log/dns"


@pytest.fixture
def network():
    with Network() as network:
        yield network


@pytest.fixture
def ctl(network) -> Host:
    """Return the first host, which runs the DNS server."""
    host = add_host(network, "ctl")
    host.spawn(f"python -P {dns_server.__file__} {host.address}", DNS_LOG)
    wait_until(lambda: "ready" in host.run(f"cat {DNS_LOG}").stdout, TIMEOUT_S)
    return host


def add_host(network: Network, name: str) -> Host:
    host = network.add(name)
    host.check(r"rm -f /etc/resolv.conf; printf 'nameserver 10.0.0.1\nsearch x.test lab.test\n' > /etc/resolv.conf")
    host.check("sed -i 's/^hosts.*/& dns/' /etc/nsswitch.conf")
    return host


def test_single_machine_is_configured_without_a_file_or_a_dns_query(ctl):
    assert "no cluster found" in ctl.run("flurm sinfo", "alice").stderr
    ctl.check(r"printf '#!/bin/sh\necho export MARK=set\n' > /etc/mark; chmod 755 /etc/mark; flurm start")
    ctl.check("flurm config set TaskProlog=/etc/mark default_time_limit=7")
    wait_until(lambda: ctl.run("srun printenv MARK", "alice").stdout == "set\n", TIMEOUT_S)
    ctl.check("flurm stop; rm /var/lib/flurm/cluster.json; flurm start")
    assert ctl.check("sinfo -ho %L", "alice") == "7:00\n"
    assert "no longer run jobs" in ctl.run("flurm config set nodes.ctl.features=x").stderr
    ctl.check("flurm config rollback")
    assert ctl.check("sinfo -ho %L", "alice") == "n/a\n"
    assert "SRV" not in ctl.check(f"cat {DNS_LOG}")


def test_daemons_and_commands_find_the_controller_through_dns(network, ctl):
    ctl.init()
    node = add_host(network, "node")
    node.check("mkdir -m 700 /etc/munge; install -m 600 /dev/null /etc/munge/munge.key; mkdir -p /run/munge")
    node.path("/etc/munge/munge.key").write_bytes(ctl.path("/var/lib/flurm/munge.key").read_bytes())
    node.check("mkdir -p /var/{lib,log}/munge; /usr/sbin/munged --force")
    assert node.check("flurm sinfo -ho %R", "alice") == "debug\n"
    node.check("flurmd -Z -N first")
    wait_until(lambda: "first" in ctl.check("sinfo -Nh"), TIMEOUT_S)
    assert node.check("flurm srun -w first hostname", "alice") == "node\n"
    node.power_off()
    node.boot()
    node.check("flurm slurmd -Z -N second")
    wait_until(lambda: "second" in ctl.check("sinfo -Nh"), TIMEOUT_S)


def test_joined_node_catches_up_after_all_its_controllers_were_replaced(network, ctl):
    node = add_host(network, "node")
    node.check(ctl.init().node)
    node.check(r"printf '#!/bin/sh\necho export MARK=set\n' > /etc/mark; chmod 755 /etc/mark")
    node.power_off()
    assert ctl.run("flurm config set kill_wait=1", "alice").exit != 0
    assert "revision 2" in ctl.check("flurm config set TaskProlog=/etc/mark partitions.p.nodes=node").splitlines()[-1]
    assert "its own hardware" in ctl.run("flurm config set nodes.node.features=x").stderr
    assert ctl.check("FLURM_CONF=/var/lib/flurm/slurm.conf flurm sinfo -p p -ho %N") == "node\n"
    node.boot()
    cache = node.path("/var/lib/flurm/cluster.json")
    gone = {"host": "10.0.0.99", "port": 6817, "name": "gone"}
    cache.write_text(json.dumps(json.loads(cache.read_text()) | {"controllers": [gone]}))
    node.check("flurmd")
    assert node.check("flurm run -p p srun printenv MARK", "alice") == "set\n"
    assert "TaskProlog" in node.check("flurm config show", "alice")

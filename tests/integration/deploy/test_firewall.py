"""The rules in deploy/firewall on a sandboxed host, probed from each kind of source address."""

import os
import shutil
import sys

import pytest

from tests.support.deploy.images import DEPLOY
from tests.support.slurm.hosts import add_bridge, add_host
from tests.support.slurm.sandbox import Sandbox
from tests.thorough import thorough_only

PORTS = (22, 6814, 6815, 6816, 6817, 6818, 9090)
LISTEN_SCRIPT = f"""
import socket, time
kept = [socket.create_server(("", port)) for port in {PORTS}]
open("/mnt/listens", "w").close()
time.sleep(3600)"""
PROBE_SCRIPT = f"""
import socket, sys
for port in {PORTS}:
    with socket.socket() as each:
        each.bind((sys.argv[1], 0))
        print(*[port] * (each.connect_ex(("10.0.0.1", port)) == 0))"""


@thorough_only
@pytest.mark.skipif(os.geteuid() != 0 or shutil.which("nft") is None, reason="needs root and nftables")
def test_each_kind_of_host_reaches_only_its_allowed_ports():
    expected = {
        "10.0.0.2": [22, 6814, 6815, 6816, 6817, 6818, 9090],
        "10.0.0.50": [22, 6814, 6815, 6817, 6818, 9090],
        "10.0.1.7": [22, 6814, 9090],
        "10.0.2.7": [22],
    }
    with Sandbox(munged=False) as sandbox:
        add_bridge(sandbox, "10.0.0.254")
        on_host = add_host(sandbox, "ctl1", "10.0.0.1")
        sandbox.write("/mnt/listen.py", LISTEN_SCRIPT)
        sandbox.spawn(["sh", "-c", f"{on_host} {sys.executable} /mnt/listen.py"], "/mnt/log")
        lines = [f"ip address add {address}/32 dev bridge" for address in expected]
        lines += [f"{on_host} ip route add default dev eth0", "until [ -e /mnt/listens ]; do sleep 0.02; done"]
        lines += [f"{on_host} nft -f {DEPLOY}/firewall/nftables.conf"] * 2
        assert sandbox.run(" && ".join(lines), timeout_s=100).stderr == ""
        outputs = {
            address: sandbox.run([sys.executable, "-c", PROBE_SCRIPT, address], timeout_s=100).stdout
            for address in expected
        }
    assert {address: [*map(int, text.split())] for address, text in outputs.items()} == expected

"""SrunPortRange and gateway_port behind a firewall: `flurm join` warns, and srun fails instead of hanging."""

import re
import shutil

import pytest

from tests.support.hosts.network import Host, JoinCommands, Network, needs_hosts
from tests.thorough import thorough_only

pytestmark = [
    thorough_only,
    needs_hosts,
    pytest.mark.skipif(not shutil.which("nft", path="/usr/sbin:/sbin"), reason="needs nftables"),
    pytest.mark.timeout(600),
]
PORTS = "60001-63000"


def set_firewall(host: Host, open_ports: str, verdict: str) -> None:
    rules = (
        f"ct state established,related accept; iif lo accept; tcp dport {{ {open_ports} }} accept; tcp dport 1-65535"
    )
    chain = f"chain input {{ type filter hook input priority 0; {rules} {verdict}; }}"
    host.check(f"nft flush ruleset; nft -f - <<< 'table inet host {{ {chain}; }}'")


@pytest.mark.parametrize("verdict", ["reject", "drop"])
def test_blocked_srun_ports_are_named_by_join_and_by_srun(verdict):
    with Network() as network:
        ctl, node1, node2 = (network.add(name) for name in ("ctl", "node1", "node2"))
        ctl.check(f"flurm init; flurm config set SrunPortRange={PORTS}")
        output = ctl.check("flurm init")
        assert f"6814, 6815, 6816, 6817, 6818, and {PORTS} for srun" in output
        set_firewall(ctl, "6815-6818, 60001-60010", verdict)
        set_firewall(node1, "6818", verdict)
        warnings = node1.check(f"{JoinCommands.parse(output).node} 2>&1")
        assert f"this host cannot connect to port 63000 of {ctl.address}" in warnings
        assert f"this host cannot connect to {ctl.address}:6814 (gateway_port)" in warnings
        assert re.search(f"the controller cannot connect to port 6[0-9]+ of {node1.address}.*{PORTS}", warnings)

        set_firewall(ctl, "6815-6818", verdict)
        for srun in ("flurm srun", "srun"):
            result = ctl.run(f"timeout 100 {srun} hostname", "alice")
            assert result.exit not in (0, 124)
            assert re.search(f"node node1 cannot connect to port 6[0-3][0-9]{{3}} of {ctl.address}", result.stderr)
        assert ctl.check("squeue -h -t running") == ""
        ctl.check("sbatch --wrap 'srun sleep 600'; until squeue -hs | grep -q '3[.]0'; do sleep 0.2; done", "alice")
        assert "error: Node node1: No route" in ctl.run("timeout 100 flurm sattach 3.0", "alice").stderr
        ctl.check("scancel 3")

        for host in network.hosts:
            set_firewall(host, f"6814-6818, {PORTS}", verdict)
        assert "Warning" not in node2.check(f"{JoinCommands.parse(output).node} 2>&1")
        for srun in ("flurm srun", "srun"):  # Slurm's srun would complain about a probe that it noticed.
            assert sorted(ctl.check(f"{srun} -Q -N2 hostname 2>&1", "alice").split()) == ["node1", "node2"]

        node2.check(f"nft insert rule inet host input ip saddr {node1.address} tcp dport 6818 {verdict}")
        assert f"{node2.address}:6818" in node1.run("timeout 100 flurm srun -w node2 true", "alice").stderr

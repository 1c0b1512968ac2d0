"""Migration of a site with a backup controller, as in docs/administration/migrating-from-slurm.md."""

import json
import shlex
import time
from collections.abc import Iterator

import pytest

from tests.support.slurm import migration_site
from tests.support.slurm.hosts import add_bridge, add_host
from tests.support.slurm.migration_site import SBIN, MigrationSite
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR, CommandResult, Sandbox
from tests.thorough import thorough_only

ADDRESSES = {"c1": "10.78.0.1", "c2": "10.78.0.2", "c3": "10.78.0.3"}
NODES_ADDRESS = "10.78.0.254"
PRIVATE_DIR = "/run/slurmctld"
"""Each host's private file system, which holds its PID file, its log and FLURM's state."""
FLURM_TOML = f"""\
[flurm]
state_dir = "{PRIVATE_DIR}/flurm"
http_port = 0
"""
CONF = (
    migration_site.CONF.replace(
        "SlurmctldHost=ctl(127.0.0.1)\n",
        "".join(f"SlurmctldHost={name}({address})\n" for name, address in ADDRESSES.items()),
    )
    .replace("NodeAddr=127.0.0.1", f"NodeAddr={NODES_ADDRESS}")
    .replace(f"{CLUSTER_DIR}/slurmctld.pid", f"{PRIVATE_DIR}/slurmctld.pid")
    .replace(f"{CLUSTER_DIR}/slurmctld.log", f"{PRIVATE_DIR}/slurmctld.log")
)

pytestmark = [pytest.mark.slurm, pytest.mark.skipif(skip_reason("22.05") is not None, reason=str(skip_reason("22.05")))]


class ControllerHost:
    """A controller host with its own name, address and private directory."""

    def __init__(self, sandbox: Sandbox, name: str) -> None:
        self.sandbox, self.name = sandbox, name
        self._enter = f"{add_host(sandbox, name, ADDRESSES[name], PRIVATE_DIR)} env FLURM_CONF={PRIVATE_DIR}/flurm.toml"
        self.write(f"{PRIVATE_DIR}/flurm.toml", FLURM_TOML)

    def run_unchecked(self, command: str) -> CommandResult:
        """Run a command on this host as root."""
        return self.sandbox.run(f"{self._enter} bash -c {shlex.quote(command)}", timeout_s=100)

    def run(self, command: str) -> str:
        """Run a command, assert that it succeeds and return its stdout."""
        result = self.run_unchecked(command)
        assert result.exit == 0, (
            f"{command} on {self.name}: {result}\n{self.run_unchecked(f'tail -n 30 {PRIVATE_DIR}/*.log').stdout}"
        )
        return result.stdout

    def write(self, path: str, text: str) -> None:
        """Write a file in this host's mount namespace."""
        self.run(f"printf %s {shlex.quote(text)} >{path}")


@pytest.fixture
def site() -> Iterator[MigrationSite]:
    with Sandbox() as sandbox:
        migration_site = MigrationSite(sandbox)
        sandbox.write("/etc/slurm/slurm.conf", CONF)
        add_bridge(sandbox, NODES_ADDRESS)
        yield migration_site


@thorough_only
def test_site_with_backup_controllers_migrates_without_losing_jobs(site):
    c1, c2, c3 = (ControllerHost(site.sandbox, name) for name in ADDRESSES)
    for host in (c1, c2):
        host.run("slurmctld")
    site.wait_for_output("scontrol ping", "Slurmctld(backup1) at c2 is UP")
    for node in ("n1", "n2"):
        site.start_node(node)
    site.wait_for_output("sinfo -h -n n[1-2] -p debug -o %D%T", "2idle\n")
    running, pending = site.submit_blocking("-w n1", 3), site.submit_blocking("-H", 4)
    site.wait_for_output(f"squeue -h -j {running} -o %T", "RUNNING")

    flurm = f"{migration_site.PROGRAMS}/flurm"
    refused = c1.run_unchecked(f"{flurm} import --from c1 --shutdown")
    assert refused.exit == 1 and "flurm cert bootstrap --cluster site DIR c1 c2 c3" in refused.stderr, refused
    site.wait_for_output("scontrol ping", "Slurmctld(primary) at c1 is UP")
    c1.run(f"{flurm} cert bootstrap --cluster site {CLUSTER_DIR}/tls c1 c2 c3")
    for host in (c1, c2, c3):
        host.run(f"mkdir -p {PRIVATE_DIR}/flurm/tls && cp {CLUSTER_DIR}/tls/{host.name}/*.pem {PRIVATE_DIR}/flurm/tls")
    c2.run(f"kill $(cat {PRIVATE_DIR}/slurmctld.pid)")
    c1.run(f"{flurm} import --from c1 --shutdown")
    c1.run(f"{SBIN}/slurmctld")
    assert "Slurmctld(primary) at c1 is UP" in site.run("scontrol ping")
    assert site.run("squeue -h -o %i/%T | sort").split() == [f"{running}/RUNNING", f"{pending}/PENDING"]

    for host in (c2, c3):
        host.write(f"{PRIVATE_DIR}/flurm.toml", FLURM_TOML + "raft_bootstrap = false\n")
        host.run(f"{SBIN}/slurmctld")
    time.sleep(1.0)  # Several times the duration of an election.
    for host in (c2, c3):
        assert json.loads(host.run(f"{flurm} cluster status --json"))["leader"] in (None, "none")
    for host in (c2, c3):
        c1.run(f"{flurm} cluster add {host.name} {ADDRESSES[host.name]}:6816")
    site.wait_for_output("scontrol ping | grep -c UP", "3")
    assert len(json.loads(c3.run(f"{flurm} cluster status --json"))["members"]) == 3
    assert "c2      voter   10.78.0.2:6816" in c1.run(f"{flurm} cluster status")
    assert "n1    MIXED" in c1.run(f"{flurm} nodes list")

    # Clients that connect to a dying controller would fail.
    wait_for_close = "while ss -Hltn sport = :6817 | grep -q .; do sleep 0.01; done"
    c1.run(f"kill -9 $(cat {PRIVATE_DIR}/slurmctld.pid); {wait_for_close}")
    site.run(f"scontrol release {pending}", "alice")
    site.unblock(running)
    assert site.wait_for_end(running) == ("FAILED", "3:0")
    site.unblock(pending)
    assert site.wait_for_end(pending) == ("FAILED", "4:0")

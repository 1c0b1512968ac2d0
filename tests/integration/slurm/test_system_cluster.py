"""A cluster that root starts without a config file: all users find it, and only root administers it."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import flurm
from tests.support.slurm.auth_sandboxes import checked_stdout, sandbox_without_munge, wait_for_output
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.sandbox import CommandResult, Sandbox
from tests.thorough import thorough_only

FLURM = str(PROGRAMS / "flurm")
ADMIN_COMMANDS = (
    "tree",
    "stop",
    "drain",
    "eval 1",
    "cluster status",
    "nodes available-resources",
    "trace flurm_sup",
    "top",
)
pytestmark = pytest.mark.slurm


@pytest.fixture
def machine() -> Iterator[Sandbox]:
    """Provide a sandbox with private state directories and without Slurm's daemons or config files."""
    with sandbox_without_munge("22.05") as machine:
        machine.expose_paths(Path(FLURM), Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        checked_stdout(machine.run("for each in lib log spool; do mount -t tmpfs -o mode=755 tmpfs /var/$each; done"))
        yield machine


def run_flurm(machine: Sandbox, command: str, user: str = "alice", **environment: str) -> CommandResult:
    return machine.run(f"{FLURM} {command}", user, env=environment)


def test_all_users_find_system_cluster_with_flurm_and_slurm_commands(machine):
    started = checked_stdout(run_flurm(machine, "start", "root"))
    assert "SLURM_CONF" not in started
    assert checked_stdout(run_flurm(machine, "sbatch -o one --wrap 'id -un'")) == "Submitted batch job 1\n"
    assert checked_stdout(machine.run("sbatch -o two --wrap 'id -un'", "alice")) == "Submitted batch job 2\n"
    for output in ("one", "two"):
        assert wait_for_output(machine, f"/mnt/alice/{output}") == "alice\n"
    assert checked_stdout(machine.run("squeue -h -t all -o %i", "bob")) == checked_stdout(
        run_flurm(machine, "squeue -h -t all -o %i", "bob")
    )
    checked_stdout(run_flurm(machine, "stop", "root"))
    assert machine.run("ls -d /run/slurm").exit != 0


@thorough_only
def test_admin_commands_explain_that_they_require_root(machine):
    checked_stdout(run_flurm(machine, "start", "root"))
    for command in ADMIN_COMMANDS:
        refused = run_flurm(machine, command)
        assert refused.exit == 1, command
        assert refused.stderr.startswith("Error: this command requires root, because root runs this machine's"), command
    for command, expected in {"status": "(responding)", "nodes list": "IDLE", "plan": "visible to you"}.items():
        assert expected in checked_stdout(run_flurm(machine, command))


@thorough_only
def test_personal_cluster_takes_precedence_and_site_slurm_conf_is_kept(machine):
    machine.write(
        "/etc/slurm/slurm.conf", "ClusterName=site\nSlurmctldHost=ctl\nNodeName=n1\nPartitionName=p Nodes=n1\n"
    )
    machine.write("/mnt/bob/flurm.toml", "[flurm]\nslurmctld_port = 7001\nslurmd_port = 7002\nhttp_port = 0\n", "bob")
    started = checked_stdout(run_flurm(machine, "start --config flurm.toml", "bob"))
    assert "export SLURM_CONF=/mnt/bob/.local/state/flurm/slurm.conf" in started
    checked_stdout(run_flurm(machine, "start", "root"))
    assert machine.run("ls -d /run/slurm").exit != 0
    show_port = "scontrol show config | grep SlurmctldPort"
    assert "7001" in checked_stdout(run_flurm(machine, show_port, "bob"))
    checked_stdout(run_flurm(machine, "stop --config flurm.toml", "bob"))
    assert "6817" in checked_stdout(run_flurm(machine, show_port, "bob"))


def test_missing_cluster_or_credential_error_lists_searched_paths(machine):
    no_cluster = run_flurm(machine, "squeue")
    assert no_cluster.exit == 1
    assert "no cluster found: there is none in /mnt/alice/.local/state/flurm or /var/lib/flurm" in no_cluster.stderr
    machine.write(
        "/mnt/alice/slurm.conf", "ClusterName=far\nSlurmctldHost=ctl\nNodeName=n1\nPartitionName=p Nodes=n1\n"
    )
    keyless = run_flurm(machine, "squeue", SLURM_CONF="/mnt/alice/slurm.conf")
    assert keyless.exit == 1
    assert "cannot create a credential for cluster far of /mnt/alice/slurm.conf" in keyless.stderr
    assert "/run/munge/munge.socket.2" in keyless.stderr
    assert "/etc/munge/munge.key cannot be read (No such file or directory)" in keyless.stderr
    missing = run_flurm(machine, "squeue", SLURM_CONF="/mnt/alice/none")
    assert "SLURM_CONF = '/mnt/alice/none'" in missing.stderr


@thorough_only
def test_rejected_credential_error_names_the_key(machine):
    checked_stdout(run_flurm(machine, "start", "root"))
    text = checked_stdout(machine.run("grep -v AuthInfo /var/lib/flurm/slurm.conf"))
    machine.write("/mnt/root/slurm.conf", text)
    machine.write(
        "/mnt/root/wrong.key", "another key, of sixty-four bytes, which is no secret at all ......", mode=0o600
    )
    machine.write("/mnt/root/flurm.toml", '[flurm]\nslurm_conf = "slurm.conf"\nmunge_key = "wrong.key"\n')
    refused = run_flurm(machine, "squeue", "root", FLURM_CONF="/mnt/root/flurm.toml")
    assert refused.exit == 1
    assert "rejected the credential created with the key /mnt/root/wrong.key" in refused.stderr


SYSTEM_FILE = "/etc/flurm/flurm.toml"


def write_system_file(machine: Sandbox, lines: str, mode: int = 0o644) -> None:
    """Create the file in a private /etc, because the host may have no /etc/flurm to mount over."""
    script = """set -e
        cd /mnt/etc; mkdir -p flurm slurm munge
        mount -t overlay -o lowerdir=/mnt/etc:/etc overlay /etc
        for each in flurm slurm munge; do mount -t tmpfs -o mode=755 tmpfs /etc/$each; done"""
    checked_stdout(machine.run(script))
    machine.write(SYSTEM_FILE, f"[flurm]\n{lines}\n", mode=mode)


@thorough_only
@pytest.mark.parametrize(
    ("lines", "mode"),
    [
        ('slurmctld_host = "0.0.0.0"', 0o644),
        pytest.param("slurmctld_port = 7001", 0o644, marks=thorough_only),
        pytest.param('state_dir = "/var/lib/elsewhere"', 0o644, marks=thorough_only),
        pytest.param('[[flurm.partitions]]\nname = "debug"', 0o644, marks=thorough_only),
        pytest.param('cluster_name = "private"', 0o600, marks=thorough_only),
    ],
)
def test_system_configuration_does_not_lock_users_out(machine, lines, mode):
    write_system_file(machine, lines, mode)
    checked_stdout(run_flurm(machine, "start", "root"))
    assert checked_stdout(run_flurm(machine, "srun id -un")) == "alice\n"


@thorough_only
def test_reconfigure_reads_a_file_created_after_the_start(machine):
    checked_stdout(run_flurm(machine, "start", "root"))
    machine.write("/mnt/root/prolog", "#!/bin/sh\necho export CONFIGURED=yes\n", mode=0o755)
    write_system_file(machine, 'kill_wait = 7\n[flurm.slurm]\nTaskProlog = "/mnt/root/prolog"')
    checked_stdout(run_flurm(machine, "scontrol reconfigure", "root"))
    assert "= 7 sec" in checked_stdout(run_flurm(machine, "scontrol show config | grep KillWait"))
    checked_stdout(machine.run("until grep -q reconfigured /var/log/flurm/flurmd.log; do sleep 0.05; done"))
    assert checked_stdout(run_flurm(machine, "srun printenv CONFIGURED", "root")) == "yes\n"

    checked_stdout(machine.run(f"rm {SYSTEM_FILE}"))
    assert f"{SYSTEM_FILE}: cannot read the file" in run_flurm(machine, "scontrol reconfigure", "root").stderr

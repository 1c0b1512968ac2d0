"""A cluster that root has started without any file: every user of the machine finds it, and is told what is root's."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import flurm
from tests.slurm.flurm_cluster import PROGRAMS
from tests.slurm.sandbox import Outcome, Sandbox
from tests.slurm.test_bare_machine import await_output, bare_machine, succeeded
from tests.thorough import thorough_only

FLURM = str(PROGRAMS / "flurm")
ADMINISTRATORS = (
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
    """A machine without Slurm's daemons and files, whose state directories are its own."""
    with bare_machine("22.05") as machine:
        machine.open_to_others(Path(FLURM), Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        succeeded(machine.run("for each in lib log spool; do mount -t tmpfs -o mode=755 tmpfs /var/$each; done"))
        yield machine


def run(machine: Sandbox, command: str, user: str = "alice", **environment: str) -> Outcome:
    return machine.run(f"{FLURM} {command}", user, env=environment)


def test_every_user_finds_it_with_flurms_and_with_slurms_commands(machine):
    started = succeeded(run(machine, "start", "root"))
    assert "SLURM_CONF" not in started
    assert succeeded(run(machine, "sbatch -o one --wrap 'id -un'")) == "Submitted batch job 1\n"
    assert succeeded(machine.run("sbatch -o two --wrap 'id -un'", "alice")) == "Submitted batch job 2\n"
    for output in ("one", "two"):
        assert await_output(machine, f"/mnt/alice/{output}") == "alice\n"
    assert succeeded(machine.run("squeue -h -t all -o %i", "bob")) == succeeded(
        run(machine, "squeue -h -t all -o %i", "bob")
    )
    succeeded(run(machine, "stop", "root"))
    assert machine.run("ls -d /run/slurm").exit != 0


def test_who_may_not_administer_it_is_told_whose_it_is(machine):
    succeeded(run(machine, "start", "root"))
    for command in ADMINISTRATORS:
        refused = run(machine, command)
        assert refused.exit == 1, command
        assert refused.stderr.startswith("Error: this command requires root, because root runs this machine's"), command
    for command, expected in {"status": "(responding)", "nodes list": "IDLE", "plan": "visible to you"}.items():
        assert expected in succeeded(run(machine, command))


@thorough_only
def test_a_users_own_cluster_goes_first_and_a_site_keeps_its_slurm_conf(machine):
    machine.write(
        "/etc/slurm/slurm.conf", "ClusterName=site\nSlurmctldHost=ctl\nNodeName=n1\nPartitionName=p Nodes=n1\n"
    )
    machine.write("/mnt/bob/flurm.toml", "[flurm]\nslurmctld_port = 7001\nslurmd_port = 7002\nhttp_port = 0\n", "bob")
    started = succeeded(run(machine, "start --config flurm.toml", "bob"))
    assert "export SLURM_CONF=/mnt/bob/.local/state/flurm/slurm.conf" in started
    succeeded(run(machine, "start", "root"))
    assert machine.run("ls -d /run/slurm").exit != 0
    shown = "scontrol show config | grep SlurmctldPort"
    assert "7001" in succeeded(run(machine, shown, "bob"))
    succeeded(run(machine, "stop --config flurm.toml", "bob"))
    assert "6817" in succeeded(run(machine, shown, "bob"))


def test_who_has_no_credential_is_told_what_was_looked_for_and_where(machine):
    nothing = run(machine, "squeue")
    assert nothing.exit == 1
    assert "no cluster found: there is none in /mnt/alice/.local/state/flurm or /var/lib/flurm" in nothing.stderr
    machine.write(
        "/mnt/alice/slurm.conf", "ClusterName=far\nSlurmctldHost=ctl\nNodeName=n1\nPartitionName=p Nodes=n1\n"
    )
    keyless = run(machine, "squeue", SLURM_CONF="/mnt/alice/slurm.conf")
    assert keyless.exit == 1
    assert "cannot create a credential for cluster far of /mnt/alice/slurm.conf" in keyless.stderr
    assert "/run/munge/munge.socket.2" in keyless.stderr
    assert "/etc/munge/munge.key cannot be read (No such file or directory)" in keyless.stderr
    missing = run(machine, "squeue", SLURM_CONF="/mnt/alice/none")
    assert "SLURM_CONF = '/mnt/alice/none'" in missing.stderr


@thorough_only
def test_a_refused_credential_is_told_with_the_key_that_made_it(machine):
    succeeded(run(machine, "start", "root"))
    text = succeeded(machine.run("grep -v AuthInfo /var/lib/flurm/slurm.conf"))
    machine.write("/mnt/root/slurm.conf", text)
    machine.write(
        "/mnt/root/wrong.key", "another key, of sixty-four bytes, which is no secret at all ......", mode=0o600
    )
    machine.write("/mnt/root/flurm.toml", '[flurm]\nslurm_conf = "slurm.conf"\nmunge_key = "wrong.key"\n')
    refused = run(machine, "squeue", "root", FLURM_CONF="/mnt/root/flurm.toml")
    assert refused.exit == 1
    assert "rejected the credential created with the key /mnt/root/wrong.key" in refused.stderr


SYSTEM_FILE = "/etc/flurm/flurm.toml"


def write_system_file(machine: Sandbox, lines: str, mode: int = 0o644) -> None:
    """Create the file in a private /etc, because the host may have no /etc/flurm to mount over."""
    script = """set -e
        cd /mnt/etc; mkdir -p flurm slurm munge
        mount -t overlay -o lowerdir=/mnt/etc:/etc overlay /etc
        for each in flurm slurm munge; do mount -t tmpfs -o mode=755 tmpfs /etc/$each; done"""
    succeeded(machine.run(script))
    machine.write(SYSTEM_FILE, f"[flurm]\n{lines}\n", mode=mode)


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
    succeeded(run(machine, "start", "root"))
    assert succeeded(run(machine, "srun id -un")) == "alice\n"


def test_reconfigure_reads_a_file_created_after_the_start(machine):
    succeeded(run(machine, "start", "root"))
    machine.write("/mnt/root/prolog", "#!/bin/sh\necho export CONFIGURED=yes\n", mode=0o755)
    write_system_file(machine, 'kill_wait = 7\n[flurm.slurm]\nTaskProlog = "/mnt/root/prolog"')
    succeeded(run(machine, "scontrol reconfigure", "root"))
    assert "= 7 sec" in succeeded(run(machine, "scontrol show config | grep KillWait"))
    succeeded(machine.run("until grep -q reconfigured /var/log/flurm/flurmd.log; do sleep 0.05; done"))
    assert succeeded(run(machine, "srun printenv CONFIGURED", "root")) == "yes\n"

    succeeded(machine.run(f"rm {SYSTEM_FILE}"))
    assert f"{SYSTEM_FILE}: cannot read the file" in run(machine, "scontrol reconfigure", "root").stderr

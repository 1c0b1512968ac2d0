"""Only root and the controller's own user may use the control socket, regardless of file permissions."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import flurm
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CommandResult, Sandbox
from tests.thorough import thorough_only

FLURM = PROGRAMS / "flurm"
CONFIG = "/mnt/alice/flurm.toml"
STATE = "/mnt/alice/state"
EVALUATED = "/mnt/alice/evaluated"
COMMANDS = {
    "eval": f"open({EVALUATED!r}, 'w')",
    "status": "",
    "nodes list": "",
    "plan": "",
    "tree": "",
    "stop": "",
    "trace": "flurm_job_manager",
    "backup create": "/mnt/bob/state.tar.gz",
}


@pytest.fixture
def machine() -> Iterator[Sandbox]:
    """Provide a sandbox in which alice runs a controller."""
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with Sandbox(munged=False) as machine:
        machine.expose_paths(FLURM, Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        machine.write(CONFIG, f'[flurm]\nstate_dir = "{STATE}"\nembedded_node = false\n', "alice")
        started = run_flurm(machine, "alice", "start")
        assert started.exit == 0, started.stderr
        yield machine


def run_flurm(machine: Sandbox, user: str, command: str, argument: str = "") -> CommandResult:
    args = [*command.split(), "--config", CONFIG, *([argument] if argument else [])]
    return machine.run([str(FLURM), *args], user=user)


def test_only_root_and_owner_can_open_control_socket(machine):
    for user in ("alice", "root"):
        assert run_flurm(machine, user, "eval", "6 * 7").stdout == "42\n"
    for command, argument in COMMANDS.items():
        refused = run_flurm(machine, "bob", command, argument)
        assert (refused.exit, refused.stdout) == (1, ""), command
        assert refused.stderr.startswith(f"Error: permission denied on the control socket {STATE}/flurm.sock"), command


@thorough_only
def test_peer_credentials_are_checked_on_world_writable_socket(machine):
    opened = machine.run(f"chmod 777 /mnt/alice {STATE} {STATE}/flurm.sock")
    assert opened.exit == 0, opened.stderr
    for command, argument in COMMANDS.items():
        refused = run_flurm(machine, "bob", command, argument)
        assert (refused.exit, refused.stdout) == (1, ""), command
        assert refused.stderr == "Error: only root and alice may use the control socket\n", command
    assert machine.run(["test", "-e", EVALUATED]).exit == 1
    for user in ("alice", "root"):
        assert run_flurm(machine, user, "eval", "6 * 7").stdout == "42\n"
    assert run_flurm(machine, "alice", "stop").stdout == "stopped\n"

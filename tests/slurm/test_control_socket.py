"""Who may use the control socket: root and the user that the controller runs as, whatever the files around it say."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import flurm
from tests.slurm.flurm_cluster import PROGRAMS
from tests.slurm.sandbox import Outcome, Sandbox
from tests.slurm.test_clients import why_not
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
    """A machine on which alice runs a controller."""
    if reason := why_not("22.05"):
        pytest.skip(reason)
    with Sandbox(munged=False) as machine:
        machine.open_to_others(FLURM, Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        machine.write(CONFIG, f'[flurm]\nstate_dir = "{STATE}"\nembedded_node = false\n', "alice")
        started = run(machine, "alice", "start")
        assert started.exit == 0, started.stderr
        yield machine


def run(machine: Sandbox, user: str, command: str, argument: str = "") -> Outcome:
    words = [*command.split(), "--config", CONFIG, *([argument] if argument else [])]
    return machine.run([str(FLURM), *words], user=user)


def test_root_and_the_owner_are_served_and_others_are_told_that_the_socket_is_not_theirs(machine):
    for user in ("alice", "root"):
        assert run(machine, user, "eval", "6 * 7").stdout == "42\n"
    for command, argument in COMMANDS.items():
        refused = run(machine, "bob", command, argument)
        assert (refused.exit, refused.stdout) == (1, ""), command
        assert refused.stderr.startswith(f"Error: permission denied on the control socket {STATE}/flurm.sock"), command


@thorough_only
def test_the_kernel_says_who_asks_also_where_everybody_can_open_the_socket(machine):
    opened = machine.run(f"chmod 777 /mnt/alice {STATE} {STATE}/flurm.sock")
    assert opened.exit == 0, opened.stderr
    for command, argument in COMMANDS.items():
        refused = run(machine, "bob", command, argument)
        assert (refused.exit, refused.stdout) == (1, ""), command
        assert refused.stderr == "Error: only root and alice may use the control socket\n", command
    assert machine.run(["test", "-e", EVALUATED]).exit == 1
    for user in ("alice", "root"):
        assert run(machine, user, "eval", "6 * 7").stdout == "42\n"
    assert run(machine, "alice", "stop").stdout == "stopped\n"

"""Who asks a command for help or its version gets that, wherever he asks, and nothing is done."""

import pytest

from flurm.client.help import inquiry
from flurm.client.main import COMMANDS, run
from flurm.client.version import VERSION_TEXT


@pytest.fixture(autouse=True)
def no_controller(monkeypatch):
    monkeypatch.setattr("flurm.client.main._Once.__call__", lambda _: pytest.fail("a controller was asked"))


@pytest.mark.parametrize(
    ("word", "begins"), [("--help", "Usage:"), ("--usage", "Usage:"), ("-V", VERSION_TEXT), ("--vers", VERSION_TEXT)]
)
def test_scancel_cancels_nothing_for_who_asks(capsys, word, begins):
    assert run("scancel", ["--me", word, "--no-such"]) == 0
    assert capsys.readouterr().out.startswith(begins)


@pytest.mark.parametrize("name", COMMANDS)
def test_every_command_helps(capsys, name):
    assert run(name, ["--help"]) == 0
    assert capsys.readouterr().out.startswith(f"Usage: {name} ")


@pytest.mark.parametrize(
    ("line", "asked"),
    [
        ("srun -n1 --help", "help"),
        ("sacct -j 1 -h", "help"),
        ("sacctmgr -i delete user bob --help", "help"),
        ("srun -n1 python --help", None),
        ("srun -J --help true", None),
        ("sbatch -- --help", None),
        ("squeue -h", None),
        ("sshare -ahP", None),
        ("sacct --helpformat", None),
    ],
)
def test_only_an_option_of_the_command_itself_asks(line, asked):
    name, *words = line.split()
    assert inquiry(name, words) == asked

"""Who asks a command for help or its version gets that, wherever he asks, and nothing is done."""

import pytest

from flurm.client.help import inquiry
from flurm.client.main import COMMANDS, run
from flurm.client.sinfo import command as sinfo
from flurm.client.squeue import command as squeue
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


@pytest.mark.parametrize(
    ("line", "some"),
    [("squeue --helpformat", "%i %R"), ("squeue --helpFormat", "jobid tres-alloc"), ("squeue --helpstate", "pending"),
     ("sinfo --helpformat", "%N"), ("sinfo --helpFormat", "gresused"), ("sinfo --helpstate", "idle reboot^"),
     ("sacct --helpstate", "PENDING OUT_OF_MEMORY"), ("sacct --helpreason", "Priority"), ("sstat -e", "MaxRSS")],
)  # fmt: skip
def test_a_command_lists_the_words_that_it_takes(capsys, line, some):
    name, option = line.split()
    assert run(name, [option]) == 0
    assert set(some.split()) <= set(capsys.readouterr().out.split())


@pytest.mark.parametrize("command", [sinfo, squeue])
def test_every_state_that_is_listed_is_taken(capsys, command):
    command.run(["--helpstate"], None)
    states = capsys.readouterr().out.split()
    assert len(states) > 20 and all(command.understand(["-t", each]) for each in states)

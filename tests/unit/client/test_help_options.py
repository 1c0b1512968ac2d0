"""Help and version options work in any position and prevent the command from acting."""

import pytest

from flurm.client.help import detect_help_request
from flurm.client.main import COMMANDS, run
from flurm.client.sinfo import command as sinfo
from flurm.client.squeue import command as squeue
from flurm.client.version import VERSION_TEXT


@pytest.fixture(autouse=True)
def no_controller(monkeypatch):
    monkeypatch.setattr("flurm.client.main._LazyController.__call__", lambda _: pytest.fail("a controller was asked"))


@pytest.mark.parametrize(
    ("option", "prefix"), [("--help", "Usage:"), ("--usage", "Usage:"), ("-V", VERSION_TEXT), ("--vers", VERSION_TEXT)]
)
def test_scancel_with_help_or_version_cancels_nothing(capsys, option, prefix):
    assert run("scancel", ["--me", option, "--no-such"]) == 0
    assert capsys.readouterr().out.startswith(prefix)


@pytest.mark.parametrize("name", COMMANDS)
def test_every_command_prints_help(capsys, name):
    assert run(name, ["--help"]) == 0
    assert capsys.readouterr().out.startswith(f"Usage: {name} ")


@pytest.mark.parametrize(
    ("line", "expected"),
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
def test_help_is_detected_only_among_the_commands_own_options(line, expected):
    name, *args = line.split()
    assert detect_help_request(name, args) == expected


@pytest.mark.parametrize(
    ("line", "expected"),
    [("squeue --helpformat", "%i %R"), ("squeue --helpFormat", "jobid tres-alloc"), ("squeue --helpstate", "pending"),
     ("sinfo --helpformat", "%N"), ("sinfo --helpFormat", "gresused"), ("sinfo --helpstate", "idle reboot^"),
     ("sacct --helpstate", "PENDING OUT_OF_MEMORY"), ("sacct --helpreason", "Priority"), ("sstat -e", "MaxRSS")],
)  # fmt: skip
def test_help_options_list_valid_fields_and_states(capsys, line, expected):
    name, option = line.split()
    assert run(name, [option]) == 0
    assert set(expected.split()) <= set(capsys.readouterr().out.split())


@pytest.mark.parametrize("command", [sinfo, squeue])
def test_every_listed_state_is_accepted(capsys, command):
    command.run(["--helpstate"], None)
    states = capsys.readouterr().out.split()
    assert len(states) > 20 and all(command.parse_request(["-t", state]) for state in states)

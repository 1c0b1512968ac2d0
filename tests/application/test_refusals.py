"""What commands say about arguments, files and places that are no good: a clear line, and no traceback."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from flurm.cli import demo
from flurm.cli.main import main
from tests.application.controllers import write_config
from tests.application.test_commands import flurm
from tests.thorough import thorough_only

FAILED, WRONG_USAGE = 1, 2
REFUSED = [
    ("start --config none", FAILED, "none: cannot read the file"),
    ("start --config noise", FAILED, "noise: not TOML"),
    ("foreground --config none", FAILED, "none: cannot read the file"),
    ("status --config none", FAILED, "none: cannot read the file"),
    ("simulate --plan noise", FAILED, "noise is not a valid fault plan"),
    ("simulate --plan empty", FAILED, "empty is not a valid fault plan"),
    ("simulate --plan directory", WRONG_USAGE, "directory"),
    ("simulate --minutes nan", WRONG_USAGE, "--minutes"),
    ("simulate --minutes -1", WRONG_USAGE, "--minutes"),
    ("simulate --seeds 0", WRONG_USAGE, "--seeds"),
    ("simulate --jobs 0", WRONG_USAGE, "--jobs"),
    ("simulate --minutes 0 --trace noise", FAILED, "noise: File exists"),
    ("storage check none", FAILED, "none contains no cluster state"),
    ("backup check noise", FAILED, "noise is damaged"),
    ("backup restore none", FAILED, "none: No such file"),
    ("cert show noise", FAILED, "noise does not contain a PEM certificate"),
    ("cert ca noise/x", FAILED, "noise/x"),
    ("install-links noise/x", FAILED, "Not a directory"),
    ("install-links --libexec directory directory/bin", FAILED, "would start themselves"),
    ("install-links --libexec environment sbin", FAILED, "environment that FLURM did not create"),
    ("import --from localhost -f none", FAILED, "none"),
    ("wire check directory", FAILED, "directory"),
    ("wire show NOPE", FAILED, "NOPE"),
]


@pytest.fixture
def place(tmp_path, monkeypatch):
    """Where a command is typed: a file of noise, an empty one, a directory and an environment of Python."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONHASHSEED", "0")  # else a simulation begins anew in this process's place
    monkeypatch.setenv("FLURM_CONF", str(write_config(tmp_path)))
    Path("noise").write_bytes(bytes(range(256)))
    Path("empty").touch()
    Path("directory").mkdir()
    Path("environment").mkdir()
    Path("environment/pyvenv.cfg").touch()
    return tmp_path


@pytest.mark.parametrize(("command", "status", "words"), REFUSED)
def test_what_is_no_good_is_refused_in_a_clear_line(place, capsys, command, status, words):
    assert main(command.split()) == status
    said = capsys.readouterr().err
    assert words in said.splitlines()[-1]
    assert said.splitlines()[-1].startswith("Error: ")
    assert len(said.splitlines()) == (1 if status == FAILED else 4)


@pytest.mark.parametrize(
    ("edited", "words"),
    [
        (
            '"faults": [{"at_s": 1, "kind": "powre", "target": "c1"}]',
            "unknown fault kind 'powre'; valid kinds are blackout,",
        ),
        ('"faults": [{"at_s": 1, "kind": "isolate", "target": "c4"}]', "isolate must be one of c1, c2, c3, not 'c4'"),
        ('"faults": [{"at_s": 1, "kind": "node_power"}]', "node_power must be one of n1, n2, n3, n4, not ''"),
        ('"controllers": 0', "0 controllers: expected 1 or more"),
    ],
)
def test_a_plan_that_was_edited_wrongly_is_refused_before_it_is_run(place, capsys, edited, words):
    Path("plan").write_text(f'{{"seed": 1, {edited}}}')
    assert main(["simulate", "--plan", "plan"]) == FAILED
    assert words in capsys.readouterr().err


@thorough_only
@pytest.mark.parametrize(
    ("keys", "words"),
    [
        ({"state_dir": "noise"}, "noise is a file, not a directory"),
        ({"state_dir": "s" * 120}, "too long for the control socket; use at most 96 bytes"),
        ({"log_dir": "noise"}, "noise/flurm.log: Not a directory; set log_dir"),
        ({"slurmctld_host": "203.0.113.9"}, "set slurmctld_host to an address of this host"),
        ({"munge_key": "none"}, "munge_key"),
    ],
)
def test_a_start_that_cannot_be_says_which_key_to_change(place, keys, words):
    config = write_config(place, **{"log_dir": str(place / "log"), **keys})
    done = flurm("start", config=config)
    assert done.returncode == FAILED
    assert words in done.stderr
    assert len(done.stderr.splitlines()) == 1


@thorough_only
def test_a_start_without_a_place_for_the_nodes_jobs_fails(place):
    config = write_config(place, embedded_node=True)
    config.write_text(config.read_text() + '[flurm.slurmd]\nspool_dir = "noise"\n')
    done = flurm("start", config=config)
    assert done.returncode == FAILED
    assert f"slurmd.spool_dir = '{place}/noise': the node daemon cannot use this spool directory" in done.stderr


@pytest.mark.parametrize("command", ["client-config", "squeue --help", "squeue -V", "--help", "slurmctld -V"])
def test_a_full_disk_behind_standard_output_is_told(place, command, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    with Path("/dev/full").open("w") as full:
        program = [sys.executable, "-m", "flurm.cli.main", *command.split()]
        done = subprocess.run(program, stdout=full, stderr=subprocess.PIPE, text=True, timeout=60, check=False)
    assert done.returncode == FAILED
    assert done.stderr.endswith(": standard output: No space left on device\n") and done.stderr.count("\n") == 1


def test_a_full_disk_behind_both_streams_is_a_failure_like_any_other(monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    with Path("/dev/full").open("w") as full:
        done = subprocess.run([sys.executable, "-m", "flurm.cli.main", "-h"], stdout=full, stderr=full, check=False)
    assert done.returncode == FAILED


def test_a_daemon_names_the_whole_path_that_it_may_not_use(place):
    program = [sys.executable, "-m", "flurm.cli.flurmd", "-D", "--log-file", "noise/x/flurmd.log"]
    done = subprocess.run(program, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (FAILED, "flurmd: noise/x: Not a directory\n")


def test_the_demonstration_says_what_is_in_its_way(place):
    Path(".demo").write_text("somebody's")
    with pytest.raises(SystemExit, match=r"cannot recreate .*/\.demo \(.*Not a directory.*\); remove it"):
        demo.main([])
    assert Path(".demo").read_text() == "somebody's"


@thorough_only
def test_the_demonstration_stops_its_cluster_where_nobody_reads_on(place):
    typed = f"{sys.executable} -m flurm.cli.demo | head -n 1"
    done = subprocess.run(["sh", "-c", typed], capture_output=True, text=True, timeout=100, check=False)
    assert (done.stdout, done.stderr) == ("$ flurm start\n", "")
    assert flurm("status", config=place / ".demo" / "flurm.toml").returncode == FAILED


@pytest.mark.parametrize(("words", "is_told"), [(["audit"], True), (["eval", "accounting"], False)])
def test_a_controller_that_is_too_old_for_a_command_is_said_to_be(monkeypatch, capsys, words, is_told):
    answer = {"error": "NameError: name 'accounting' is not defined"}
    monkeypatch.setattr("flurm.cli.common.evaluate", lambda *_, **__: answer)
    assert main(words) == FAILED
    assert ("older release" in capsys.readouterr().err) == is_told

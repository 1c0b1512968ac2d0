"""What a newcomer reads who types something wrong."""

from __future__ import annotations

import re
import stat
import sys
import tempfile
from pathlib import Path

import pytest

from flurm.cli import main as cli
from flurm.cli.catalogue import entry_of
from flurm.client.help import ABOUT
from flurm.client.main import _without_config
from protocol import native
from tests.application.controllers import free_ports
from tests.thorough import thorough_only

PYTHONS = re.compile(r"Traceback|\w+(Error|Exception|Failed|Refused):|flurm\.\w+\.|Errno")


@pytest.mark.parametrize(
    ("typed", "said"),
    [
        ("docter", "Did you mean 'doctor'"),
        ("sque", "Did you mean 'squeue'"),
        ("ps", "Did you mean 'queue'"),
        ("nodes lst", "Did you mean 'list'"),
        ("nodes token revok", "Did you mean 'revoke'"),
        ("wire decod", "Did you mean 'decode'"),
        ("restore b.tar.gz", "`flurm backup restore"),
        ("restart", "`flurm stop`, then"),
        ("reconfigure", "`flurm scontrol reconfigure`"),
        ("reload", "`flurm scontrol reconfigure`"),
        ("drain n1", "state=drain"),
        ("nodes drain n1", "state=drain"),
        ("resume n1", "state=resume"),
        ("stop 12", "`flurm cancel JOB`"),
        ("release 12", "`flurm scontrol release JOB`"),
        ("upgrade --rollback --dry-run", "no --dry-run"),
        ("cert bootstrap tls c[1-3]", "expected the name of a controller"),
        ("cert xyz", "Available commands: "),
        ("check-config flurm.toml", "flurm doctor --config flurm.toml"),
        ("foreground --log-level loud", "not one of 'debug', 'info'"),
        ("top --interval -1", "expected seconds"),
        ("eval --timeout nan 1", "expected seconds"),
    ],
)
def test_wrong_usage_is_told_with_what_was_meant(flurm, typed, said):
    done = flurm(*typed.split())
    assert (done.status, said in done.err) == (2, True), done.err


@pytest.mark.parametrize(
    ("typed", "slurms", "hint"),
    [
        ("scontrol shwo", "invalid keyword: shwo", "Did you mean 'show'?"),
        ("scontrol show ndoes", "invalid entity:ndoes", "Did you mean 'nodes'?"),
        ("sbatch --partiton=x", "unrecognized option '--partiton=x'", "Did you mean '--partition'?"),
        ("squeue", "Unable to contact slurm controller", "Start one with `flurm start`"),
        ("sacct", ": Connection refused", "Start one with `flurm start`"),
    ],
)
def test_commands_with_slurms_names_add_hints_at_a_terminal_alone(flurm, monkeypatch, typed, slurms, hint):
    Path("flurm.toml").write_text(Path("flurm.toml").read_text() + 'auth_type = "none"\n')
    piped = flurm(*typed.split()).err
    monkeypatch.setattr(type(sys.stderr), "isatty", lambda _: True, raising=False)
    seen = flurm(*typed.split()).err
    assert (slurms in piped, hint in piped, slurms in seen, hint in seen) == (True, False, True, True), seen
    assert not PYTHONS.search(seen)


def test_a_user_whose_site_does_not_answer_is_not_advised_to_start_a_cluster(flurm, monkeypatch):
    (port,) = free_ports(1)
    Path("slurm.conf").write_text(f"ClusterName=c\nSlurmctldHost=localhost\nSlurmctldPort={port}\nAuthType=auth/none\n")
    monkeypatch.setattr(type(sys.stderr), "isatty", lambda _: True, raising=False)
    seen = flurm("squeue", "--config", "slurm.conf").err
    assert "`flurm doctor`" in seen and "flurm start" not in seen


@pytest.mark.parametrize(
    "words",
    [
        ("cluster", "remove", "nobody"),
        ("nodes", "register-test", "none"),
        ("log-level", "loud"),
        ("reload", "nothing"),
        ("backup", "create", "flurm.toml/x"),
        ("trace", ""),
    ],
)
def test_what_the_controller_refuses_is_told_without_pythons_names(flurm, served, words):
    done = flurm("--config", served, *words)
    line = done.err.splitlines()[-1]
    assert (done.status, line[:7]) == (1, "Error: ")
    assert not PYTHONS.search(line), line


@pytest.mark.parametrize(
    "typed", ["squeue --iterate=²", "scancel -s ² 1", "sbatch --signal=² --wrap=true", "scontrol setdebug ²"]
)
def test_a_digit_that_is_no_number_is_refused_as_any_other_word(flurm, served, typed):
    done, letter = (flurm("--config", served, *each.split()) for each in (typed, typed.replace("²", "ä")))
    assert done.status and (done.status, done.err.replace("²", "ä")) == (letter.status, letter.err)


def test_status_tells_whether_there_is_a_native_core(flurm, served):
    assert f"\nnative core {native.state()}\n" in flurm("--config", served, "status").out


def test_a_fault_of_flurms_own_is_a_line_and_a_private_file(flurm, monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr("flurm.cli.status.ask", lambda *_: {})
    done = flurm("status")
    (file,) = tmp_path.glob("flurm-fault-*")
    assert done == (1, "", f"Error: internal error in FLURM ('cluster'). Please report this bug and attach {file}\n")
    assert "KeyError: 'cluster'" in file.read_text()
    assert stat.S_IMODE(file.stat().st_mode) == 0o600


def test_so_is_one_that_ends_the_controller_as_it_starts(flurm, monkeypatch, tmp_path):
    (tmp_path / "pykka.py").write_text("raise AttributeError('no such thing')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    log = tmp_path / "log/flurm.log"
    said = f"internal error in FLURM (no such thing). Please report this bug and attach {log}"
    assert flurm("start") == (1, "", f"Error: the controller did not start: {said}\n")
    assert "AttributeError: no such thing" in log.read_text()


@thorough_only
def test_a_controller_that_is_stopped_as_it_starts_is_said_to_be(flurm, monkeypatch, tmp_path):
    (tmp_path / "pykka.py").write_text("import os; print('a line of its log', flush=True); os._exit(0)")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    assert flurm("start") == (1, "", "Error: the controller was stopped during startup\n")


def test_no_line_of_help_is_cut_short(flurm, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    waiting = [()]
    while waiting:
        entry = entry_of(*waiting.pop())
        below = [name for name in entry.commands if name not in (*cli.CLIENT_COMMANDS, *cli.DAEMON_COMMANDS)]
        shown = "".join(flurm("help", *entry.path).out.split())
        assert shown.startswith("Usage:flurm")
        for name in below:
            assert entry.commands[name].endswith(".") and not entry.commands[name].endswith("...")
            assert "".join(entry.commands[name].split()) in shown
        waiting += [(*entry.path, name) for name in below]


def test_every_command_with_slurms_name_says_what_it_is_for(flurm):
    assert set(ABOUT) == set(cli.CLIENT_COMMANDS)
    for name, about in ABOUT.items():
        shown = flurm(name, "--help").out
        assert about.summary in shown and "--config=FILE" in shown


@pytest.mark.parametrize("name", ["flurm.toml", "state/slurm.conf"])
@pytest.mark.parametrize("typed", ["sinfo -h -o %P --config {}", "sinfo --config={} -ho%P", "--config {} sinfo -ho%P"])
def test_commands_with_slurms_names_take_a_config_of_either_kind(flurm, served, typed, name):
    assert flurm(*typed.format(served.parent / name).split())[:2] == (0, "debug*\n")


def test_they_take_slurm_conf(flurm, served, monkeypatch, tmp_path, capfd):
    monkeypatch.delenv("FLURM_CONF", raising=False)
    monkeypatch.setattr(sys.modules["flurm.config.load"], "STANDARD_FILES", ())
    monkeypatch.setattr(sys.modules["flurm.config.load"], "MACHINE_STATE", str(tmp_path / "none"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("SLURM_CONF", str(served.parent / "state/slurm.conf"))
    assert (cli.main(["sinfo", "-ho%P"]), cli.main(["queue", "-h"])) == (0, 0)
    assert "debug*\n" in capfd.readouterr().out


@pytest.mark.parametrize("line", ["sbatch job.sh --config x", "srun -n1 train --config=x", "sbatch -J --config job.sh"])
def test_a_config_of_the_users_program_stays_its_own(line):
    name, *words = line.split()
    assert _without_config(name, words) == words


def test_a_slurm_conf_in_the_place_of_a_flurm_toml_is_called_that(flurm, served):
    assert "is a slurm.conf; this command takes" in flurm("status", "--config", served.parent / "state/slurm.conf").err

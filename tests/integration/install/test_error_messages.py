"""The error messages and help that a new user sees after a mistake."""

import re
import stat
import sys
import tempfile
from pathlib import Path

import pytest

from flurm.cli import main as cli
from flurm.cli.command_catalog import describe_command
from flurm.cli.group import COMMAND_GROUPS, FOLDED_GROUP
from flurm.client.help import COMMAND_INFO
from flurm.client.main import _extract_config_option
from protocol import native
from tests.support.controller.in_process import free_ports
from tests.thorough import thorough_only

PYTHON_INTERNALS = re.compile(r"Traceback|\w+(Error|Exception|Failed|Refused):|flurm\.\w+\.|Errno")


@pytest.mark.parametrize(
    ("command_line", "message"),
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
        ("nodes drain n1", "`flurm drain NODE`"),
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
def test_usage_error_suggests_intended_command(flurm, command_line, message):
    result = flurm(*command_line.split())
    assert (result.status, message in result.err) == (2, True), result.err


@pytest.mark.parametrize(
    ("command_line", "slurm_message", "hint"),
    [
        ("scontrol shwo", "invalid keyword: shwo", "Did you mean 'show'?"),
        ("scontrol show ndoes", "invalid entity:ndoes", "Did you mean 'nodes'?"),
        ("sbatch --partiton=x", "unrecognized option '--partiton=x'", "Did you mean '--partition'?"),
        ("squeue", "Unable to contact slurm controller", "Start one with `flurm start`"),
        ("sacct", ": Connection refused", "Start one with `flurm start`"),
    ],
)
def test_slurm_commands_add_hints_only_on_terminal(flurm, monkeypatch, command_line, slurm_message, hint):
    Path("flurm.toml").write_text(Path("flurm.toml").read_text() + 'auth_type = "none"\n')
    piped = flurm(*command_line.split()).err
    monkeypatch.setattr(type(sys.stderr), "isatty", lambda _: True, raising=False)
    tty_output = flurm(*command_line.split()).err
    assert (slurm_message in piped, hint in piped, slurm_message in tty_output, hint in tty_output) == (
        True,
        False,
        True,
        True,
    ), tty_output
    assert not PYTHON_INTERNALS.search(tty_output)


def test_user_of_unreachable_site_is_not_advised_to_start_cluster(flurm, monkeypatch):
    (port,) = free_ports(1)
    Path("slurm.conf").write_text(f"ClusterName=c\nSlurmctldHost=localhost\nSlurmctldPort={port}\nAuthType=auth/none\n")
    monkeypatch.setattr(type(sys.stderr), "isatty", lambda _: True, raising=False)
    tty_output = flurm("squeue", "--config", "slurm.conf").err
    assert "`flurm doctor`" in tty_output and "flurm start" not in tty_output


@pytest.mark.parametrize(
    "args",
    [
        ("cluster", "remove", "nobody"),
        ("nodes", "register-test", "none"),
        ("log-level", "loud"),
        ("reload", "nothing"),
        ("backup", "create", "flurm.toml/x"),
        ("trace", ""),
    ],
)
def test_controller_errors_contain_no_python_internals(flurm, controller_config, args):
    result = flurm("--config", controller_config, *args)
    line = result.err.splitlines()[-1]
    assert (result.status, line[:7]) == (1, "Error: ")
    assert not PYTHON_INTERNALS.search(line), line


@pytest.mark.parametrize(
    "command_line", ["squeue --iterate=²", "scancel -s ² 1", "sbatch --signal=² --wrap=true", "scontrol setdebug ²"]
)
def test_superscript_digit_is_rejected_like_a_letter(flurm, controller_config, command_line):
    digit, letter = (
        flurm("--config", controller_config, *line.split()) for line in (command_line, command_line.replace("²", "ä"))
    )
    assert digit.status and (digit.status, digit.err.replace("²", "ä")) == (letter.status, letter.err)


def test_status_reports_native_core(flurm, controller_config):
    assert f"\nnative core {native.native_status()}\n" in flurm("--config", controller_config, "status").out


def test_internal_error_prints_one_line_and_writes_private_report(flurm, monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr("flurm.cli.cluster.status.control_request", lambda *_: {})
    result = flurm("status")
    (file,) = tmp_path.glob("flurm-fault-*")
    assert result == (1, "", f"Error: internal error in FLURM ('status'). Please report this bug and attach {file}\n")
    assert "KeyError: 'status'" in file.read_text()
    assert stat.S_IMODE(file.stat().st_mode) == 0o600


def test_internal_error_during_startup_points_to_log(flurm, monkeypatch, tmp_path):
    (tmp_path / "pykka.py").write_text("raise AttributeError('no such thing')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    log = tmp_path / "log/flurm.log"
    message = f"internal error in FLURM (no such thing). Please report this bug and attach {log}"
    assert flurm("start") == (1, "", f"Error: the controller did not start: {message}\n")
    assert "AttributeError: no such thing" in log.read_text()


@thorough_only
def test_controller_stopped_during_startup_is_reported(flurm, monkeypatch, tmp_path):
    (tmp_path / "pykka.py").write_text("import os; print('a line of its log', flush=True); os._exit(0)")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    assert flurm("start") == (1, "", "Error: the controller was stopped during startup\n")


def test_help_summaries_are_not_truncated(flurm, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    pending = [()]
    while pending:
        entry = describe_command(*pending.pop())
        subcommands = [name for name in entry.subcommands if name not in (*cli.CLIENT_COMMANDS, *cli.DAEMON_COMMANDS)]
        help_text = "".join(flurm("help", *entry.path).out.split())
        assert help_text.startswith("Usage:flurm")
        for name in subcommands:
            assert entry.subcommands[name].endswith(".") and not entry.subcommands[name].endswith("...")
            is_folded = not entry.path and name in COMMAND_GROUPS[FOLDED_GROUP]
            assert is_folded or "".join(entry.subcommands[name].split()) in help_text
        pending += [(*entry.path, name) for name in subcommands]


def test_every_slurm_command_has_help_summary(flurm):
    assert set(COMMAND_INFO) == set(cli.CLIENT_COMMANDS)
    for name, help_entry in COMMAND_INFO.items():
        help_text = flurm(name, "--help").out
        assert help_entry.summary in help_text and "--config=FILE" in help_text


@pytest.mark.parametrize("name", ["flurm.toml", "state/slurm.conf"])
@pytest.mark.parametrize(
    "command_line", ["sinfo -h -o %P --config {}", "sinfo --config={} -ho%P", "--config {} sinfo -ho%P"]
)
def test_slurm_commands_accept_flurm_toml_or_slurm_conf(flurm, controller_config, command_line, name):
    assert flurm(*command_line.format(controller_config.parent / name).split())[:2] == (0, "debug*\n")


def test_client_commands_honour_slurm_conf_variable(flurm, controller_config, monkeypatch, tmp_path, capfd):
    monkeypatch.delenv("FLURM_CONF", raising=False)
    monkeypatch.setattr(sys.modules["flurm.config.load"], "SYSTEM_CONFIG_FILES", ())
    monkeypatch.setattr(sys.modules["flurm.config.load"], "SYSTEM_STATE_DIR", str(tmp_path / "none"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("SLURM_CONF", str(controller_config.parent / "state/slurm.conf"))
    assert (cli.main(["sinfo", "-ho%P"]), cli.main(["queue", "-h"])) == (0, 0)
    assert "debug*\n" in capfd.readouterr().out


@pytest.mark.parametrize("line", ["sbatch job.sh --config x", "srun -n1 train --config=x", "sbatch -J --config job.sh"])
def test_config_option_of_user_program_is_left_alone(line):
    name, *args = line.split()
    assert _extract_config_option(name, args) == args


def test_slurm_conf_given_instead_of_flurm_toml_is_identified(flurm, controller_config):
    assert (
        "is a slurm.conf; this command takes"
        in flurm("status", "--config", controller_config.parent / "state/slurm.conf").err
    )

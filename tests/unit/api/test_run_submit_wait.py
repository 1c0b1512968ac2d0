"""Tests of `flurm run`, `submit` and `wait` with a fake controller."""

import contextlib
import signal
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from flurm.cli import job_commands, main
from flurm.cli.jobs import job_hints, run, stats, submit
from flurm.client import batch_submit, job_monitor
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from protocol import messages as wire
from protocol.auth import NoneSigner
from protocol.errno import Errno
from protocol.job_history import Totals


def raise_interrupt(*_, **__):
    raise KeyboardInterrupt


@pytest.fixture(autouse=True)
def fake_cluster(monkeypatch):
    """Make every submission return job 7 and every wait end with Ctrl-C."""
    controller = ControllerClient([], NoneSigner(0, 0, "here"))
    monkeypatch.setattr(job_commands, "connect", lambda _: contextlib.nullcontext(controller))
    monkeypatch.setattr(batch_submit, "submit", lambda *_: (7, []))
    monkeypatch.setattr(job_hints, "after_submission", lambda *_: ())
    monkeypatch.setattr(job_monitor, "show_output", raise_interrupt)
    monkeypatch.setattr(job_monitor, "wait_for_jobs", raise_interrupt)


def test_second_ctrl_c_does_not_prevent_cancellation(monkeypatch):
    killed = []
    monkeypatch.setattr(
        job_monitor, "kill_job", lambda name, _: signal.raise_signal(signal.SIGINT) or killed.append(name)
    )
    assert (CliRunner().invoke(run.command, ["true"], standalone_mode=False).return_value, killed) == (130, ["7"])


def test_failed_cancellation_is_reported(monkeypatch):
    def raise_standby(*_):
        raise RpcError(Errno.ESLURM_IN_STANDBY_MODE)

    monkeypatch.setattr(job_monitor, "kill_job", raise_standby)
    assert "job 7 could not be cancelled" in CliRunner().invoke(run.command, ["true"]).output


@pytest.mark.parametrize("args", [["wait", "7"], ["logs", "-f", "7"]])
def test_ctrl_c_while_waiting_exits_with_130(args, monkeypatch):
    monkeypatch.setattr("flurm.util.gc_tuning.tune_gc", lambda: None)
    assert main.main(args) == 130


@pytest.mark.parametrize(
    ("args", "warns"), [(["./job.sh", "a"], True), (["bash job.sh"], True), (["cat", "job.sh"], False)]
)
def test_warns_that_sbatch_directives_are_ignored(args, warns, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job.sh").write_text("#!/bin/sh\n#SBATCH --gpus=1\ntrue\n")
    (tmp_path / "job.sh").chmod(0o755)
    assert ("#SBATCH lines" in CliRunner().invoke(submit.command, args).output) == warns


def test_config_and_help_work_after_job_options(monkeypatch):
    paths, cluster = [], job_commands.connect
    monkeypatch.setattr(job_commands, "connect", lambda path: paths.append(str(path)) or cluster(path))
    result = CliRunner().invoke(submit.command, ["-J", "a", "--config", "b.toml", "train", "--config", "c.yaml"])
    assert (result.output, paths) == ("Submitted job 7\n", ["b.toml"])
    assert "Run COMMAND" in CliRunner().invoke(run.command, ["-J", "a", "--help"]).output


def test_wait_option_is_not_treated_as_abbreviation():
    assert "`flurm run`" in CliRunner().invoke(submit.command, ["--wait", "python", "train.py"]).output


def test_stats_counts_job_with_two_runs_once():
    run = SimpleNamespace(job=wire.DbJob(jobid=7), allocated=lambda _: 1), Totals(elapsed_s=5)
    figures = stats._summarize([run, run], {})
    assert (figures["jobs"], figures["cpu_held_s"]) == (1, 10)


def test_accounting_error_has_single_error_prefix(monkeypatch):
    def raise_invalid_user(program, _):
        raise CommandError(f"{program}: error: Invalid user id: x")

    monkeypatch.undo()
    monkeypatch.setattr(job_commands, "client_from_config", lambda: ControllerClient([], NoneSigner(0, 0, "here")))
    monkeypatch.setattr(job_commands, "NegotiatingClient", lambda controller: controller)
    monkeypatch.setattr(stats, "open_accounting", raise_invalid_user)
    assert CliRunner().invoke(stats.command, ["--user", "x"]).output == "Error: Invalid user id: x\n"

"""`flurm run`, `submit` and `wait`, with a controller that is made up."""

import contextlib
import signal
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from flurm.cli import everyday, job_hints, main, run, stats, submit
from flurm.client import following, submitting
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from protocol import messages as wire
from protocol.auth import NoneSigner
from protocol.errno import Errno


def interrupted(*_, **__):
    raise KeyboardInterrupt


@pytest.fixture(autouse=True)
def site(monkeypatch):
    controller = Controller([], NoneSigner(0, 0, "here"))
    monkeypatch.setattr(everyday, "cluster", lambda _: contextlib.nullcontext(controller))
    monkeypatch.setattr(submitting, "submit", lambda *_: (7, []))
    monkeypatch.setattr(job_hints, "after_submission", lambda *_: ())
    monkeypatch.setattr(following, "show_output", interrupted)
    monkeypatch.setattr(following, "end_of", interrupted)


def test_a_second_ctrl_c_does_not_save_the_job(monkeypatch):
    killed = []
    monkeypatch.setattr(following, "kill", lambda name, _: signal.raise_signal(signal.SIGINT) or killed.append(name))
    assert (CliRunner().invoke(run.command, ["true"], standalone_mode=False).return_value, killed) == (130, ["7"])


def test_a_job_that_could_not_be_cancelled_is_said_to_go_on(monkeypatch):
    def away(*_):
        raise Refused(Errno.ESLURM_IN_STANDBY_MODE)

    monkeypatch.setattr(following, "kill", away)
    assert "job 7 could not be cancelled" in CliRunner().invoke(run.command, ["true"]).output


@pytest.mark.parametrize("words", [["wait", "7"], ["logs", "-f", "7"]])
def test_ctrl_c_while_waiting_is_no_failure_of_a_job(words, monkeypatch):
    monkeypatch.setattr(main, "spare_the_collector", lambda: None)
    assert main.main(words) == 130


@pytest.mark.parametrize(
    ("words", "is_told"), [(["./job.sh", "a"], True), (["bash job.sh"], True), (["cat", "job.sh"], False)]
)
def test_that_the_lines_of_a_batch_script_do_not_count_is_told(words, is_told, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job.sh").write_text("#!/bin/sh\n#SBATCH --gpus=1\ntrue\n")
    (tmp_path / "job.sh").chmod(0o755)
    assert ("#SBATCH lines" in CliRunner().invoke(submit.command, words).output) == is_told


def test_config_and_help_count_behind_the_options_of_a_job(monkeypatch):
    asked, cluster = [], everyday.cluster
    monkeypatch.setattr(everyday, "cluster", lambda path: asked.append(str(path)) or cluster(path))
    result = CliRunner().invoke(submit.command, ["-J", "a", "--config", "b.toml", "train", "--config", "c.yaml"])
    assert (result.output, asked) == ("Submitted job 7\n", ["b.toml"])
    assert "Run COMMAND" in CliRunner().invoke(run.command, ["-J", "a", "--help"]).output


def test_wait_is_not_short_for_another_option():
    assert "`flurm run`" in CliRunner().invoke(submit.command, ["--wait", "python", "train.py"]).output


def test_a_job_that_has_run_twice_is_one_job_of_the_week():
    run = SimpleNamespace(job=wire.DbJob(jobid=7, elapsed=5), has=lambda _: 1, cpu_us=int)
    figures = stats._figures([run, run])
    assert (figures["jobs"], figures["cpu_held_s"]) == (1, 10)


def test_what_the_accounts_refuse_is_called_an_error_once(monkeypatch):
    def refusing(program, _):
        raise CommandError(f"{program}: error: Invalid user id: x")

    monkeypatch.undo()
    monkeypatch.setattr(everyday, "configured", lambda: Controller([], NoneSigner(0, 0, "here")))
    monkeypatch.setattr(everyday, "AnyRelease", lambda controller: controller)
    monkeypatch.setattr(stats, "accounts", refusing)
    assert CliRunner().invoke(stats.command, ["--user", "x"]).output == "Error: Invalid user id: x\n"

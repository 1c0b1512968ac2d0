"""The console of a running controller: every documented call, the commands built on them, and what must not hurt it."""

from __future__ import annotations

import json
import os
import pty
import stat
import subprocess
import sys
import time
from pathlib import Path

import pytest

from actors.net import agent
from flurm.accounting.errors import Away
from flurm.console import names
from flurm.console.backups import Backups
from tests.application.controllers import running, until, write_config
from tests.application.test_commands import flurm
from tests.core.world import World
from tests.descriptors import readable
from tests.power.site import Cloud
from tests.thorough import thorough_only


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    path = write_config(tmp_path_factory.mktemp("console"), embedded_node=True)
    done = flurm("start", config=path)
    assert done.returncode == 0, done.stderr
    until(lambda: "IDLE" in flurm("nodes", "list", config=path).stdout, 30)
    yield path
    flurm("stop", config=path)


def evaluated(config: Path, expression: str) -> str:
    done = flurm("eval", expression, config=config)
    assert done.returncode == 0, done.stderr
    return done.stdout


@thorough_only
@pytest.mark.parametrize(
    ("documented", "expected"),
    [
        ("flurm:status().", "healthy"),
        ("flurm_health:check().", "healthy"),
        ("flurm_consensus:status().", "leader"),
        ("flurm_consensus:cluster_status().", "'role': 'leader'"),
        ("flurm_consensus:force_election().", "is the leader"),
        ("flurm_scheduler:status().", "plugin"),
        ("flurm_scheduler:run_cycle().", "duration_us"),
        ("flurm_scheduler:debug_job(12345).", "There is no job 12345."),
        ("flurm_node_manager:list_nodes().", "IDLE"),
        ("flurm_node_manager:available_resources().", "free_cpus"),
        ("flurm_job_manager:list_jobs().", "[]"),
        ("recon:proc_count(memory, 10).", "flurm_core_sup"),
        ("observer:start().", "flurm observer"),
        ('sys.get_state("flurm_job_manager")', "State("),
        ('sys.get_status("flurm_consensus")', "commit_index"),
        ("help()", "scheduler.debug_job(job_id)"),
    ],
)
def test_documented_calls_work_as_documented(config, documented, expected):
    assert expected in evaluated(config, documented)


def test_leadership_is_not_handed_to_a_stranger(config):
    done = flurm("eval", "flurm_consensus:transfer_leadership(controller2).", config=config)
    assert (done.returncode, "controller2 does not belong to the cluster" in done.stderr) == (1, True), done


def test_a_node_is_asked_to_register_and_an_unknown_one_has_the_nearest_name(config):
    name = json.loads(flurm("nodes", "list", "--json", config=config).stdout)[0]["node"]
    said = flurm("nodes", "register-test", name, config=config).stdout
    assert "daemon answered" in said and "The node has registered" in said
    wrong = flurm("nodes", "register-test", name + "x", config=config)
    assert (wrong.returncode, f"did you mean {name}?" in wrong.stderr) == (1, True)
    assert "one node at a time" in flurm("nodes", "register-test", "n[1-2]", config=config).stderr


@thorough_only
def test_a_node_that_answers_and_does_not_register_is_not_called_well(tmp_path, monkeypatch):
    def answered(task, attempt, cluster, env, tell):
        tell(agent.Sent(task, attempt, reached=True, done=True))

    monkeypatch.setattr(agent, "carry_out", answered)
    monkeypatch.setattr("flurm.console.nodes.REGISTERS_S", 0.05)
    with running(tmp_path) as controller:
        monkeypatch.setattr(names.NodeManagerCalls, "_cluster", World(nodes=1).cluster)
        assert "No registration arrived" in names.NodeManagerCalls(controller.system).register_test("n1")


def test_a_node_that_is_powered_down_is_not_taken_for_broken(monkeypatch):
    monkeypatch.setattr(names.NodeManagerCalls, "_cluster", Cloud().cluster)
    assert "powered down" in names.NodeManagerCalls(None).register_test("c1")


@thorough_only
def test_a_backup_says_that_it_is_the_history_that_is_busy(tmp_path, monkeypatch):
    def busy(books):
        raise Away("it is busy")

    with (
        running(tmp_path) as controller,
        pytest.raises(Exception, match=r"no backup .* accounting database .* it is busy"),
    ):
        monkeypatch.setattr("flurm.accounting.books.Books.current", busy)
        Backups(controller.system).create(str(tmp_path / "backup"))


def test_a_job_that_waits_is_explained(config):
    job_id = flurm("sbatch", "--parsable", "--hold", "--wrap", "true", config=config).stdout.strip()
    assert "scontrol release" in flurm("scheduler", "debug-job", job_id, config=config).stdout
    row = json.loads(flurm("eval", "--json", "job_manager.list_jobs('pending')", config=config).stdout)[0]
    assert (row["job"], row["state"], row["reason"]) == (int(job_id), "PENDING", "JobHeldUser")
    flurm("scancel", job_id, config=config)


@thorough_only
def test_a_drained_controller_refuses_jobs_until_it_is_resumed(config):
    assert "now rejects new jobs: backup" in flurm("drain", "--reason", "backup", config=config).stdout
    refused = flurm("sbatch", "-o", "/dev/null", "--wrap", "true", config=config)
    assert (refused.returncode, "System submissions disabled" in refused.stderr) == (1, True)
    assert "no: backup" in evaluated(config, "status()")
    assert (
        "drained     new jobs are rejected until you run `flurm resume`; reason: backup"
        in flurm("status", config=config).stdout
    )
    assert flurm("resume", config=config).returncode == 0
    assert "drained" not in flurm("status", config=config).stdout
    assert flurm("sbatch", "-o", "/dev/null", "--wrap", "true", config=config).returncode == 0


@thorough_only
def test_log_levels_change_for_a_module_and_back(config):
    assert "actors.consensus" in flurm("log-level", "--module", "flurm_consensus", "debug", config=config).stdout
    assert "actors.consensus" not in flurm("log-level", "--module", "flurm_consensus", config=config).stdout
    assert "debug" in evaluated(config, "logger:set_primary_config(level, debug).")
    assert "info" in flurm("log-level", "info", config=config).stdout
    wrong = flurm("log-level", "loud", config=config)
    assert (wrong.returncode, "expected one of debug, info" in wrong.stderr) == (1, True)


def test_an_expression_that_never_ends_costs_the_cluster_nothing(config):
    began_s = time.monotonic()
    done = flurm("eval", "--timeout", "0.5", "while True: pass", config=config)
    assert (done.returncode, "it was stopped" in done.stderr) == (1, True)
    assert time.monotonic() - began_s < 30
    assert flurm("eval", "9**9**9", config=config).returncode == 1
    assert "healthy" in evaluated(config, "status()")


def test_the_console_is_its_own_users_alone(config):
    directory = Path(json.loads(flurm("status", "--json", config=config).stdout)["state_dir"])
    mode = (directory / "flurm.sock").stat().st_mode
    assert stat.S_ISSOCK(mode) and stat.S_IMODE(mode) == 0o600


def test_the_remote_console_talks_completes_and_remembers(config, tmp_path):
    primary, secondary = pty.openpty()
    process = subprocess.Popen(
        [sys.executable, "-m", "flurm.cli.main", "remote_console"],
        stdin=secondary, stdout=secondary, stderr=secondary, close_fds=True,
        env={**os.environ, "FLURM_CONF": str(config), "XDG_STATE_HOME": str(tmp_path), "TERM": "dumb"},
    )  # fmt: skip
    os.close(secondary)
    seen = ""

    def expect(text: str) -> None:
        nonlocal seen
        deadline_s = time.monotonic() + 20
        while text not in seen:
            assert time.monotonic() < deadline_s, seen
            if readable([primary], 0.1):
                seen += os.read(primary, 4096).decode(errors="replace")
        seen = seen[seen.index(text) + len(text) :]

    def type_(text: str) -> None:
        os.write(primary, text.encode())

    expect("flurm> ")
    type_("x = 20 + 1\n")
    expect("flurm> ")
    type_("x * 2\n")
    expect("42")
    expect("flurm> ")
    type_("for i in range(2):\n")
    expect("  ...> ")
    type_("    print('line', i)\n\n")
    expect("line 1")
    expect("flurm> ")
    type_("job_manager.list_j\t")
    expect("list_jobs")
    type_("(limit=0)\n")
    expect("flurm> ")
    type_("1/0\n")
    expect("division by zero")
    expect("flurm> ")
    type_("exit\n")
    assert process.wait(10) == 0
    os.close(primary)
    assert "x = 20 + 1" in (tmp_path / "flurm" / "console_history").read_text()

"""The console of a running controller: documented calls, the commands built on them, and robustness."""

import json
import os
import pty
import stat
import subprocess
import sys
import time
from pathlib import Path

import pytest

from flurm.accounting.errors import AccountingUnavailableError
from flurm.console import calls
from flurm.console.backups import Backups
from flurm.controller.agent import node_rpcs
from tests.support.controller.command_line import flurm
from tests.support.controller.in_process import running_controller, write_config
from tests.support.core.world import World
from tests.support.fd_polling import wait_readable
from tests.support.power.site import CloudSite
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    path = write_config(tmp_path_factory.mktemp("console"), embedded_node=True)
    result = flurm("start", config=path)
    assert result.returncode == 0, result.stderr
    wait_until(lambda: "IDLE" in flurm("nodes", "list", config=path).stdout, 30)
    yield path
    flurm("stop", config=path)


def evaluate(config: Path, expression: str) -> str:
    result = flurm("eval", expression, config=config)
    assert result.returncode == 0, result.stderr
    return result.stdout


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
    assert expected in evaluate(config, documented)


def test_leadership_transfer_to_non_member_is_rejected(config):
    result = flurm("eval", "flurm_consensus:transfer_leadership(controller2).", config=config)
    assert (result.returncode, "controller2 does not belong to the cluster" in result.stderr) == (1, True), result


@thorough_only
def test_register_test_succeeds_and_suggests_name_for_unknown_node(config):
    name = json.loads(flurm("nodes", "list", "--json", config=config).stdout)[0]["node"]
    output = flurm("nodes", "register-test", name, config=config).stdout
    assert "daemon answered" in output and "The node has registered" in output
    invalid = flurm("nodes", "register-test", name + "x", config=config)
    assert (invalid.returncode, f"did you mean {name}?" in invalid.stderr) == (1, True)
    assert "one node at a time" in flurm("nodes", "register-test", "n[1-2]", config=config).stderr


@thorough_only
def test_register_test_reports_node_that_responds_without_registering(tmp_path, monkeypatch):
    def fake_successful_rpc(task, attempt, cluster, env, on_result):
        on_result(node_rpcs.TaskResult(task, attempt, reached=True, done=True))

    monkeypatch.setattr(node_rpcs, "run_task", fake_successful_rpc)
    monkeypatch.setattr("flurm.console.nodes.REGISTRATION_TIMEOUT_S", 0.05)
    with running_controller(tmp_path) as controller:
        monkeypatch.setattr(calls.NodeManagerCalls, "_cluster", World(nodes=1).cluster)
        assert "No registration arrived" in calls.NodeManagerCalls(controller.system).register_test("n1")


def test_register_test_reports_powered_down_node(monkeypatch):
    monkeypatch.setattr(calls.NodeManagerCalls, "_cluster", CloudSite().cluster)
    assert "powered down" in calls.NodeManagerCalls(None).register_test("c1")


@thorough_only
def test_backup_error_names_busy_accounting_database(tmp_path, monkeypatch):
    def raise_busy(store):
        raise AccountingUnavailableError("it is busy")

    with (
        running_controller(tmp_path) as controller,
        pytest.raises(Exception, match=r"no backup .* accounting database .* it is busy"),
    ):
        monkeypatch.setattr("flurm.accounting.store.AccountingStore.flushed_database", raise_busy)
        Backups(controller.system).create(str(tmp_path / "backup"))


def test_pending_job_is_explained(config):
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
    assert "no: backup" in evaluate(config, "status()")
    assert (
        "drained     new jobs are rejected until you run `flurm resume`; reason: backup"
        in flurm("status", config=config).stdout
    )
    assert flurm("resume", config=config).returncode == 0
    assert "drained" not in flurm("status", config=config).stdout
    assert flurm("sbatch", "-o", "/dev/null", "--wrap", "true", config=config).returncode == 0


@thorough_only
def test_log_level_can_be_set_and_reset_per_module(config):
    assert "actors.consensus" in flurm("log-level", "--module", "flurm_consensus", "debug", config=config).stdout
    assert "actors.consensus" not in flurm("log-level", "--module", "flurm_consensus", config=config).stdout
    assert "debug" in evaluate(config, "logger:set_primary_config(level, debug).")
    assert "info" in flurm("log-level", "info", config=config).stdout
    invalid = flurm("log-level", "loud", config=config)
    assert (invalid.returncode, "expected one of debug, info" in invalid.stderr) == (1, True)


@thorough_only
def test_endless_expression_is_stopped_without_harming_cluster(config):
    start_s = time.monotonic()
    result = flurm("eval", "--timeout", "0.5", "while True: pass", config=config)
    assert (result.returncode, "it was stopped" in result.stderr) == (1, True)
    assert time.monotonic() - start_s < 30
    assert flurm("eval", "9**9**9", config=config).returncode == 1
    assert "healthy" in evaluate(config, "status()")


def test_control_socket_is_owner_only(config):
    directory = Path(json.loads(flurm("status", "--json", config=config).stdout)["state_dir"])
    mode = (directory / "flurm.sock").stat().st_mode
    assert stat.S_ISSOCK(mode) and stat.S_IMODE(mode) == 0o600


@thorough_only
def test_remote_console_supports_evaluation_completion_and_history(config, tmp_path):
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
            if wait_readable([primary], 0.1):
                seen += os.read(primary, 4096).decode(errors="replace")
        seen = seen[seen.index(text) + len(text) :]

    def send_keys(text: str) -> None:
        os.write(primary, text.encode())

    expect("flurm> ")
    send_keys("x = 20 + 1\n")
    expect("flurm> ")
    send_keys("x * 2\n")
    expect("42")
    expect("flurm> ")
    send_keys("for i in range(2):\n")
    expect("  ...> ")
    send_keys("    print('line', i)\n\n")
    expect("line 1")
    expect("flurm> ")
    send_keys("job_manager.list_j\t")
    expect("list_jobs")
    send_keys("(limit=0)\n")
    expect("flurm> ")
    send_keys("1/0\n")
    expect("division by zero")
    expect("flurm> ")
    send_keys("exit\n")
    assert process.wait(10) == 0
    os.close(primary)
    assert "job_manager.list_jobs(limit=0)" in (tmp_path / "flurm" / "console_history").read_text()

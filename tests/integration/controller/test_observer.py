"""`flurm observer` driven through tmux, and `flurm top` and `flurm trace`."""

import json
import os
import shutil
import sys

import pytest

from tests.support.controller.command_line import flurm
from tests.support.controller.in_process import write_config
from tests.support.controller.terminal import Terminal
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = thorough_only


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    path = write_config(tmp_path_factory.mktemp("observed"), embedded_node=True)
    result = flurm("start", config=path)
    assert result.returncode == 0, result.stderr
    wait_until(lambda: "IDLE" in flurm("nodes", "list", config=path).stdout, 30)
    yield path
    flurm("stop", config=path)


@pytest.mark.skipif(shutil.which("tmux") is None, reason="needs tmux (`make slurm` installs it)")
def test_the_observer_shows_tree_process_jobs_nodes_and_load(config, tmp_path):
    job_id = flurm("sbatch", "--parsable", "--hold", "-J", "watched", "--wrap", "true", config=config).stdout.strip()
    command = [sys.executable, "-m", "flurm.cli.main", "observer", "--interval", "0.3"]
    terminal = Terminal(tmp_path / "tmux", command, {**os.environ, "FLURM_CONF": str(config)})
    try:
        terminal.expect(job_id, "watched", "JobHeldUser", "test: healthy", "Cancel job")
        terminal.press("2")
        assert "Cancel job" not in terminal.expect("flurm_sup", "rest_for_one", "Refresh  1-5")
        terminal.press("Down", "Down", "Enter")
        terminal.expect("module", "vsn", "links")
        terminal.press("Escape")
        terminal.expect("Processes", "flurm_consensus")
        terminal.press("3")
        terminal.expect("pid", "msg/s", "cpu %", "memory")
        terminal.press("4")
        terminal.expect("memory_mib", "IDLE", "reason")
        terminal.press("5")
        terminal.expect("messages/s:", "jobs pending: 1", "mailboxes:", "flurm_sched_backfill")
        terminal.press("q")
        wait_until(terminal.has_exited, 10)
    finally:
        terminal.close()
        flurm("scancel", job_id, config=config)


def test_top_sorts_processes(config):
    rows = json.loads(flurm("top", "--json", "--sort", "memory", "-n", "50", "--interval", "0.2", config=config).stdout)
    assert [row["memory"] for row in rows] == sorted((row["memory"] for row in rows), reverse=True)
    assert {"flurm_state_manager", "flurm_consensus"} <= {row["process"] for row in rows}
    output = flurm("top", "--once", "-n", "3", "--interval", "0.2", config=config).stdout.splitlines()
    assert (len(output), output[0].split()) == (4, ["PROCESS", "PID", "STATUS", "MAILBOX", "MSG/S", "CPU%", "MEMORY"])


def test_trace_prints_messages_and_detaches_afterwards(config):
    lines = flurm("trace", "-n", "2", "flurm_scheduler_engine", config=config).stdout.splitlines()
    assert len(lines) == 2
    assert all(" ms  " in line and ("<- " in line or "-> " in line) for line in lines), lines
    status = json.loads(flurm("eval", "--json", "recon.info('flurm_scheduler_engine')['debug']", config=config).stdout)
    assert status == []
    misspelled = flurm("trace", "flurm_scheduler_engin", config=config)
    assert (misspelled.returncode, "did you mean flurm_scheduler_engine?" in misspelled.stderr) == (1, True)


def test_sys_log_keeps_recent_messages_on_request(config):
    flurm("eval", "sys.log('flurm_job_timers', 5)", config=config)
    logged = wait_until(
        lambda: json.loads(flurm("eval", "--json", "sys.log('flurm_job_timers', 5)", config=config).stdout)
    )
    assert any("Tick" in line for line in logged)
    flurm("eval", "sys.log('flurm_job_timers', 0)", config=config)
    assert json.loads(flurm("eval", "--json", "sys.log('flurm_job_timers', 0)", config=config).stdout) == []


def test_tree_shows_messages_and_memory(config):
    row = json.loads(flurm("tree", "--json", config=config).stdout)[0]["children"][1]["children"][0]
    assert row["id"] == "flurm_consensus" and row["memory"] > 0 and row["messages_per_s"] > 0

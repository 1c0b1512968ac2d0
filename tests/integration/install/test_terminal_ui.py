"""`flurm observer` and `flurm tree --watch` in an 80x24 terminal."""

import os
import shutil
import sys

import pytest

from flurm.cli.debug.tree_screen import render_screen
from tests.support.controller.command_line import flurm
from tests.support.controller.in_process import write_config
from tests.support.controller.terminal import Terminal
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

needs_tmux = pytest.mark.skipif(shutil.which("tmux") is None, reason="needs tmux (`make slurm` installs it)")


def tree_row(name: str, *children: dict, **overrides: object) -> dict:
    stats = {"restarts": 0, "uptime_s": 61, "mailbox": 1, "messages_per_s": 0.5, "memory": 1024}
    return {"id": name, "name": None, "strategy": None, "status": "running", "children": children, **stats, **overrides}


def test_tree_collapses_to_fit_screen_and_keeps_problems_visible():
    pool = tree_row("pool", *(tree_row("handler") for _ in range(200)), strategy="simple_one_for_one")
    quiet, troubled = tree_row("quiet", tree_row("a"), tree_row("b")), tree_row("last", tree_row("x" * 90, restarts=3))
    lines = render_screen([tree_row("top", pool, quiet, troubled)], 80, 6)
    assert [line[:37].rstrip() for line in lines[1:]] == [
        "top",
        "├ pool +200",
        "├ quiet +2",
        "└ last",
        f"  └ {'x' * 32}…",
    ]
    assert lines[2].split()[3:] == ["1m01s", "0", "201", "100.5", "201", "KiB"]
    for width, height in ((80, 24), (20, 3), (1, 1), (300, 300)):
        lines = render_screen([tree_row("top", pool, quiet, troubled)], width, height)
        assert len(lines) <= height and max(map(len, lines)) <= width


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    path = write_config(tmp_path_factory.mktemp("watched"), embedded_node=True)
    assert flurm("start", config=path).returncode == 0
    yield path
    flurm("scancel", "-p", "debug", config=path)
    wait_until(lambda: not flurm("squeue", "-h", config=path).stdout, 100)
    flurm("stop", config=path)


def run_in_terminal(config, tmp_path, *args: str) -> Terminal:
    command = [sys.executable, "-m", "flurm.cli.main", *args]
    return Terminal(tmp_path / "tmux", command, {**os.environ, "FLURM_CONF": str(config), "LC_ALL": "C.UTF-8"})


@thorough_only
@needs_tmux
def test_tree_watch_fits_on_one_screen(config, tmp_path):
    terminal = run_in_terminal(config, tmp_path, "tree", "--watch")
    try:
        lines = terminal.expect("PROCESS", "flurm_sup", "flurm_replica_checker").strip().splitlines()
        assert all(line.endswith(("MEMORY", "B", "bytes")) for line in lines), "\n".join(lines)
        terminal.press("C-c")
        wait_until(terminal.has_exited, 100)
    finally:
        terminal.close()


@thorough_only
@needs_tmux
def test_observer_lists_running_jobs_first_and_cancels_selected_job(config, tmp_path):
    def states() -> dict[str, str]:
        return dict(map(str.split, flurm("squeue", "-hr", "-tall", "-o%i %T", config=config).stdout.splitlines()))

    flurm("sbatch", "-H", "-J", "held", "--wrap", "true", config=config)
    flurm("sbatch", "-a", "1-3%1", "-J", "[b]sweep", "-o", "/dev/null", "--wrap", "sleep 900", config=config)
    flurm("sbatch", "-H", "-J", "newest", "--wrap", "true", config=config)
    wait_until(lambda: states().get("2_1") == "RUNNING", 100)
    terminal = run_in_terminal(config, tmp_path, "observer", "--interval", "0.3")
    try:
        rows = terminal.expect("newest", "RUNNING").splitlines()[4:8]
        assert [row.split()[:2] for row in rows[:3]] == [["2_1", "[b]sweep"], ["2_[2-3]", "[b]sweep"], ["1", "held"]]
        terminal.press("c")
        terminal.expect("Cancel job 2_1 ([b]sweep, owned by ")
        terminal.press("n")
        wait_until(lambda: "y: yes" not in terminal.screen(), 100)
        terminal.press("Down", "c")
        terminal.expect("Cancel job 2_[2-3] ")
        terminal.press("y")
        terminal.expect("Job 2_[2-3] is cancelled.")
        assert [states()[job] for job in ("2_1", "1")] == ["RUNNING", "PENDING"]
        assert not flurm("squeue", "-h", "-tPD", "-j2", config=config).stdout
    finally:
        terminal.close()

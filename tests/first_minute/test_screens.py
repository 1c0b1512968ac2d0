"""`flurm observer` and `flurm tree --watch` in a terminal of 80x24."""

from __future__ import annotations

import os
import shutil
import sys

import pytest

from flurm.cli.tree_screen import screen
from tests.application.controllers import until, write_config
from tests.application.test_commands import flurm
from tests.application.test_observer import Terminal
from tests.thorough import thorough_only

needs_tmux = pytest.mark.skipif(shutil.which("tmux") is None, reason="needs tmux (`make slurm` installs it)")


def process(name: str, *children: dict, **more: object) -> dict:
    figures = {"restarts": 0, "uptime_s": 61, "mailbox": 1, "messages_per_s": 0.5, "memory": 1024}
    return {"id": name, "name": None, "strategy": None, "status": "running", "children": children, **figures, **more}


def test_a_tree_is_folded_to_its_screen_and_trouble_stays_in_sight():
    pool = process("pool", *(process("handler") for _ in range(200)), strategy="simple_one_for_one")
    quiet, troubled = process("quiet", process("a"), process("b")), process("last", process("x" * 90, restarts=3))
    lines = screen([process("top", pool, quiet, troubled)], 80, 6)
    assert [line[:37].rstrip() for line in lines[1:]] == [
        "top",
        "├ pool +200",
        "├ quiet +2",
        "└ last",
        f"  └ {'x' * 32}…",
    ]
    assert lines[2].split()[3:] == ["1m01s", "0", "201", "100.5", "201.0", "KiB"]
    for width, height in ((80, 24), (20, 3), (1, 1), (300, 300)):
        lines = screen([process("top", pool, quiet, troubled)], width, height)
        assert len(lines) <= height and max(map(len, lines)) <= width


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    path = write_config(tmp_path_factory.mktemp("watched"), embedded_node=True)
    assert flurm("start", config=path).returncode == 0
    yield path
    flurm("scancel", "-p", "debug", config=path)
    until(lambda: not flurm("squeue", "-h", config=path).stdout, 100)
    flurm("stop", config=path)


def terminal_with(config, tmp_path, *words: str) -> Terminal:
    command = [sys.executable, "-m", "flurm.cli.main", *words]
    return Terminal(tmp_path / "tmux", command, {**os.environ, "FLURM_CONF": str(config), "LC_ALL": "C.UTF-8"})


@thorough_only
@needs_tmux
def test_the_whole_tree_is_watched_on_one_screen(config, tmp_path):
    terminal = terminal_with(config, tmp_path, "tree", "--watch")
    try:
        lines = terminal.expect("PROCESS", "flurm_sup", "flurm_accounting_sessions").strip().splitlines()
        assert all(line.endswith(("MEMORY", "B")) for line in lines)
        terminal.press("C-c")
        until(terminal.ended, 100)
    finally:
        terminal.close()


@thorough_only
@needs_tmux
def test_running_jobs_come_first_and_the_one_under_the_cursor_is_cancelled(config, tmp_path):
    def states() -> dict[str, str]:
        return dict(map(str.split, flurm("squeue", "-hr", "-tall", "-o%i %T", config=config).stdout.splitlines()))

    flurm("sbatch", "-H", "-J", "held", "--wrap", "true", config=config)
    flurm("sbatch", "-a", "1-3%1", "-J", "[b]sweep", "-o", "/dev/null", "--wrap", "sleep 900", config=config)
    flurm("sbatch", "-H", "-J", "newest", "--wrap", "true", config=config)
    until(lambda: states().get("2_1") == "RUNNING", 100)
    terminal = terminal_with(config, tmp_path, "observer", "--interval", "0.3")
    try:
        rows = terminal.expect("newest", "RUNNING").splitlines()[4:8]
        assert [row.split()[:2] for row in rows[:3]] == [["2_1", "[b]sweep"], ["2_[2-3]", "[b]sweep"], ["1", "held"]]
        terminal.press("c")
        terminal.expect("Cancel job 2_1 ([b]sweep, of ")
        terminal.press("n")
        until(lambda: "y: yes" not in terminal.screen(), 100)
        terminal.press("Down", "c")
        terminal.expect("Cancel job 2_[2-3] ")
        terminal.press("y")
        terminal.expect("Job 2_[2-3] is cancelled.")
        assert [states()[job] for job in ("2_1", "1")] == ["RUNNING", "PENDING"]
        assert not flurm("squeue", "-h", "-tPD", "-j2", config=config).stdout
    finally:
        terminal.close()

"""FLURM's own logs do not grow without end: it rotates them itself, or logrotate does."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest
import structlog

from flurm.cli.daemons import log_relay, logs
from flurm.config import Config
from tests.application.controllers import until, write_config
from tests.application.test_commands import flurm
from tests.deploy.images import DEPLOY
from tests.thorough import thorough_only


@pytest.fixture(autouse=True)
def _every_line_is_waited_for(monkeypatch):
    monkeypatch.setattr(log_relay, "PATIENCE_S", 30)


class Aside(logs.Streams):
    """The same on a handle of its own: standard error is pytest's."""

    def __init__(self, path: Path, **keys: int) -> None:
        super().__init__(path, Config(**keys))
        self.handle = logs.LogFile(path).handle
        logs.configure("info", logs.Relayed(self))

    _use = logs.LogFile._use


def write(numbers: range, **more: str) -> None:
    for number in numbers:
        structlog.get_logger("test").info("counted", number=number, **more)


def numbers_in(*files: Path) -> list[int]:
    return [json.loads(line)["number"] for each in files for line in each.read_text().splitlines()]


def test_a_log_is_rotated_at_10_mib_and_ten_older_ones_are_kept(tmp_path):
    path = tmp_path / "flurm.log"
    Aside(path)
    for number in range(12):
        write(range(number, number + 1))
        os.truncate(path, 10 * 1024 * 1024 - 200)
        write(range(1))
        assert path.stat().st_size > 10 * 1024 * 1024 - 200
        os.truncate(path, 10 * 1024 * 1024)
    assert {each.name for each in tmp_path.iterdir()} == {"flurm.log", *(f"flurm.log.{n}" for n in range(1, 11))}


def test_the_newest_lines_are_all_there_whole_and_in_order_and_no_file_is_larger_than_it_may_be(tmp_path):
    Aside(tmp_path / "flurm.log", log_max_bytes=1000, log_max_files=3)
    write(range(200))
    files = sorted(tmp_path.iterdir(), reverse=True)
    assert [each.name for each in files] == ["flurm.log.3", "flurm.log.2", "flurm.log.1", "flurm.log"]
    assert numbers_in(*files) == list(range(numbers_in(files[0])[0], 200))
    assert all(800 < each.stat().st_size <= 1000 for each in files[:-1])


def test_a_line_that_is_larger_than_a_log_may_be_has_a_file_of_its_own(tmp_path):
    Aside(tmp_path / "flurm.log", log_max_bytes=100)
    write(range(2), text="x" * 500)
    assert [numbers_in(each) for each in sorted(tmp_path.iterdir())] == [[1], [0]]


def test_with_0_bytes_nothing_is_rotated(tmp_path):
    Aside(tmp_path / "flurm.log", log_max_bytes=0)
    write(range(50))
    assert numbers_in(*tmp_path.iterdir()) == list(range(50))


def test_where_the_old_log_cannot_be_moved_it_grows_and_no_line_is_lost(tmp_path):
    (tmp_path / "flurm.log.1").mkdir()
    Aside(tmp_path / "flurm.log", log_max_bytes=200, log_max_files=1)
    write(range(20))
    assert numbers_in(tmp_path / "flurm.log") == list(range(20))


def test_a_log_behind_a_link_is_rotated_where_it_lies_and_stays_open_to_its_group(tmp_path):
    (tmp_path / "disk").mkdir()
    (tmp_path / "flurm.log").symlink_to(tmp_path / "disk" / "real")
    Aside(tmp_path / "flurm.log", log_max_bytes=150)
    (tmp_path / "flurm.log").chmod(0o640)
    write(range(2))
    assert (tmp_path / "flurm.log").is_symlink()
    assert [(numbers_in(each), each.stat().st_mode & 0o777) for each in sorted((tmp_path / "disk").iterdir())] == [
        ([1], 0o640),
        ([0], 0o640),
    ]


@pytest.mark.skipif(shutil.which("logrotate") is None, reason="no logrotate here: `make slurm` installs it")
def test_after_logrotate_the_next_line_is_in_a_new_log_without_any_signal(tmp_path):
    rules, path = tmp_path / "rules", tmp_path / "log" / "flurm.log"
    rules.write_text((DEPLOY / "logrotate" / "flurm").read_text().replace("/var/log/flurm", str(path.parent)))
    rules.chmod(0o644)
    Aside(path)
    write(range(1))
    done = subprocess.run(["logrotate", "--force", "--state", tmp_path / "state", rules], capture_output=True)
    assert (done.returncode, done.stderr) == (0, b"")
    write(range(1, 2))
    assert [numbers_in(each) for each in sorted(path.parent.iterdir())] == [[1], [0]]


@thorough_only
def test_the_controller_and_its_node_daemon_go_by_the_keys(tmp_path):
    config = write_config(tmp_path, embedded_node=True, log_max_bytes=1, log_max_files=1)
    assert flurm("start", config=config).returncode == 0
    try:
        until(lambda: {"flurm.log.1", "flurmd.log.1"} <= {each.name for each in (tmp_path / "log").iterdir()}, 120)
    finally:
        flurm("stop", config=config)
    assert not list((tmp_path / "log").glob("*.2"))


@thorough_only
def test_flurm_start_tells_why_a_controller_ended_that_has_rotated_its_log_meanwhile(tmp_path):
    config = write_config(tmp_path, scheduler_plugin="nonesuch", log_max_bytes=5000)
    (tmp_path / "log").mkdir()
    (tmp_path / "log" / "flurm.log").write_text("\n" * 5000)
    assert "scheduler_plugin = nonesuch" in flurm("start", config=config).stderr
    assert (tmp_path / "log" / "flurm.log.1").exists()

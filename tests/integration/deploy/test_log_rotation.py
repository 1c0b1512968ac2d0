"""Rotation of FLURM's logs, either built in or by logrotate."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest
import structlog

from flurm.cli.daemons import log_writer, logs
from flurm.config import Config
from tests.support.controller.command_line import flurm
from tests.support.controller.in_process import write_config
from tests.support.deploy.images import DEPLOY
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


@pytest.fixture(autouse=True)
def _synchronous_logging(monkeypatch):
    monkeypatch.setattr(log_writer, "WRITE_TIMEOUT_S", 30)


class PrivateLogStreams(logs.StdioLogFile):
    """Daemon log streams that use their own file descriptor, because pytest owns stderr."""

    def __init__(self, path: Path, **settings: int) -> None:
        super().__init__(path, Config(**settings))
        self.fd = logs.LogFile(path).fd
        logs.configure("info", logs.FanOutSink(self))

    _redirect_to = logs.LogFile._redirect_to


def log_numbers(numbers: range, **fields: str) -> None:
    for number in numbers:
        structlog.get_logger("test").info("counted", number=number, **fields)


def read_numbers(*files: Path) -> list[int]:
    return [json.loads(line)["number"] for file in files for line in file.read_text().splitlines()]


def test_log_rotates_at_10_mib_and_keeps_ten_files(tmp_path):
    path = tmp_path / "flurm.log"
    PrivateLogStreams(path)
    for number in range(12):
        log_numbers(range(number, number + 1))
        os.truncate(path, 10 * 1024 * 1024 - 200)
        log_numbers(range(1))
        assert path.stat().st_size > 10 * 1024 * 1024 - 200
        os.truncate(path, 10 * 1024 * 1024)
    assert {file.name for file in tmp_path.iterdir()} == {"flurm.log", *(f"flurm.log.{n}" for n in range(1, 11))}


def test_rotation_keeps_newest_lines_in_order_within_size_limit(tmp_path):
    PrivateLogStreams(tmp_path / "flurm.log", log_max_bytes=1000, log_max_files=3)
    log_numbers(range(200))
    files = sorted(tmp_path.iterdir(), reverse=True)
    assert [file.name for file in files] == ["flurm.log.3", "flurm.log.2", "flurm.log.1", "flurm.log"]
    assert read_numbers(*files) == list(range(read_numbers(files[0])[0], 200))
    assert all(800 < file.stat().st_size <= 1000 for file in files[:-1])


def test_oversized_line_gets_its_own_file(tmp_path):
    PrivateLogStreams(tmp_path / "flurm.log", log_max_bytes=100)
    log_numbers(range(2), text="x" * 500)
    assert [read_numbers(file) for file in sorted(tmp_path.iterdir())] == [[1], [0]]


def test_zero_max_bytes_disables_rotation(tmp_path):
    PrivateLogStreams(tmp_path / "flurm.log", log_max_bytes=0)
    log_numbers(range(50))
    assert read_numbers(*tmp_path.iterdir()) == list(range(50))


def test_failed_rotation_loses_no_lines(tmp_path):
    (tmp_path / "flurm.log.1").mkdir()
    PrivateLogStreams(tmp_path / "flurm.log", log_max_bytes=200, log_max_files=1)
    log_numbers(range(20))
    assert read_numbers(tmp_path / "flurm.log") == list(range(20))


def test_symlinked_log_rotates_at_target_and_keeps_mode(tmp_path):
    (tmp_path / "disk").mkdir()
    (tmp_path / "flurm.log").symlink_to(tmp_path / "disk" / "real")
    PrivateLogStreams(tmp_path / "flurm.log", log_max_bytes=150)
    (tmp_path / "flurm.log").chmod(0o640)
    log_numbers(range(2))
    assert (tmp_path / "flurm.log").is_symlink()
    assert [(read_numbers(file), file.stat().st_mode & 0o777) for file in sorted((tmp_path / "disk").iterdir())] == [
        ([1], 0o640),
        ([0], 0o640),
    ]


@pytest.mark.skipif(shutil.which("logrotate") is None, reason="no logrotate here: `make slurm` installs it")
def test_log_is_reopened_after_logrotate_without_signal(tmp_path):
    rules, path = tmp_path / "rules", tmp_path / "log" / "flurm.log"
    rules.write_text((DEPLOY / "logrotate" / "flurm").read_text().replace("/var/log/flurm", str(path.parent)))
    rules.chmod(0o644)
    PrivateLogStreams(path)
    log_numbers(range(1))
    result = subprocess.run(["logrotate", "--force", "--state", tmp_path / "state", rules], capture_output=True)
    assert (result.returncode, result.stderr) == (0, b"")
    log_numbers(range(1, 2))
    assert [read_numbers(file) for file in sorted(path.parent.iterdir())] == [[1], [0]]


@thorough_only
def test_controller_and_node_daemon_use_rotation_settings(tmp_path):
    config = write_config(tmp_path, embedded_node=True, log_max_bytes=1, log_max_files=1)
    assert flurm("start", config=config).returncode == 0
    try:
        wait_until(lambda: {"flurm.log.1", "flurmd.log.1"} <= {file.name for file in (tmp_path / "log").iterdir()}, 120)
    finally:
        flurm("stop", config=config)
    assert not list((tmp_path / "log").glob("*.2"))


@thorough_only
def test_start_reports_controller_error_despite_log_rotation(tmp_path):
    config = write_config(tmp_path, scheduler_plugin="nonesuch", log_max_bytes=5000)
    (tmp_path / "log").mkdir()
    (tmp_path / "log" / "flurm.log").write_text("\n" * 5000)
    assert "scheduler_plugin = nonesuch" in flurm("start", config=config).stderr
    assert (tmp_path / "log" / "flurm.log.1").exists()

"""A blocked log destination does not block the daemon."""

import os
import subprocess
import sys
import threading

import pytest
import structlog

from flurm.cli.daemons import log_writer, logs
from tests.support.controller.command_line import flurm
from tests.support.controller.in_process import write_config
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


class FakeSink:
    """A log destination whose writes block until `writable` is set."""

    def __init__(self, *, hangs=False):
        self.lines, self.writable = [], threading.Event()
        if not hangs:
            self.writable.set()

    def write(self, text):
        assert self.writable.wait(30)
        self.lines.append(text)


def test_healthy_sink_receives_line_before_logger_returns(monkeypatch):
    monkeypatch.setattr(log_writer, "WRITE_TIMEOUT_S", 30)
    sink = FakeSink()
    relay = log_writer.BackgroundLogWriter(sink.write)
    for number in range(20):
        relay.enqueue(str(number))
        assert sink.lines[number:] == [str(number)]


def test_consecutive_lines_reuse_one_thread(monkeypatch):
    monkeypatch.setattr(log_writer, "WRITE_TIMEOUT_S", 30)
    monkeypatch.setattr(log_writer, "IDLE_TIMEOUT_S", 5, raising=False)
    writers = set()
    relay = log_writer.BackgroundLogWriter(lambda line: writers.add(threading.current_thread()))
    for number in range(20):
        relay.enqueue(str(number))
    assert len(writers) == 1


def test_unblocked_sink_gets_oldest_lines_in_order_and_lost_count(monkeypatch):
    monkeypatch.setattr(log_writer, "MAX_QUEUED_CHARACTERS", 1000)
    sink = FakeSink(hangs=True)
    relayed = logs.FanOutSink(sink)
    logs.configure("info", relayed)
    for number in range(100):
        structlog.get_logger("test").info("counted", number=number)
    sink.writable.set()
    wait_until(lambda: sink.lines and "log lines lost" in sink.lines[-1])
    *delivered, last = sink.lines
    assert delivered and all(f'"number": {number},' in line for number, line in enumerate(delivered))
    assert f'"lines": {100 - len(delivered)},' in last


def test_blocked_terminal_does_not_delay_log_file():
    terminal, file = FakeSink(hangs=True), FakeSink()
    relayed = logs.FanOutSink(terminal, file)
    for line in ("one", "two"):
        print(line, file=relayed, flush=True)
    wait_until(lambda: file.lines == ["one\n", "two\n"])
    terminal.writable.set()
    relayed.finish()
    assert terminal.lines == file.lines


def test_line_is_flushed_at_exit_if_no_thread_could_start(monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    sink = FakeSink()
    relay = log_writer.BackgroundLogWriter(sink.write)
    with monkeypatch.context() as patched:
        patched.setattr(threading.Thread, "start", refuse)
        relay.enqueue("last words")
    relay.finish(1)
    assert sink.lines == ["last words"]


@thorough_only
def test_controller_with_blocked_stderr_accepts_jobs_and_stops(tmp_path):
    config, (reader, writer) = write_config(tmp_path, log_level="debug"), os.pipe()
    program = [sys.executable, "-m", "flurm.cli.main", "foreground"]
    with subprocess.Popen(program, stderr=writer, env=os.environ | {"FLURM_CONF": str(config)}) as controller:
        try:
            with open(reader, closefd=False) as stderr:
                assert any("FLURM serves" in line for line in stderr)
            with open(f"/dev/fd/{writer}", "wb", buffering=0) as filler, pytest.raises(BlockingIOError):
                os.set_blocking(filler.fileno(), False)
                while True:
                    os.write(filler.fileno(), b"\n")
            assert flurm("scontrol", "reconfigure", config=config).returncode == 0
            assert flurm("sbatch", "--hold", "--wrap", "true", config=config).stdout == "Submitted batch job 1\n"
            controller.terminate()
            assert controller.wait(30) == 0
        finally:
            controller.kill()
            os.close(reader), os.close(writer)

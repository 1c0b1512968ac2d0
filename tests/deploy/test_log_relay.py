"""A log that hangs holds nobody up."""

import os
import subprocess
import sys
import threading

import pytest
import structlog

from flurm.cli.daemons import log_relay, logs
from tests.application.controllers import until, write_config
from tests.application.test_commands import flurm
from tests.thorough import thorough_only


class Place:
    def __init__(self, *, hangs=False):
        self.lines, self.takes = [], threading.Event()
        if not hangs:
            self.takes.set()

    def write(self, text):
        assert self.takes.wait(30)
        self.lines.append(text)


def test_a_healthy_log_has_a_line_before_its_logger_goes_on(monkeypatch):
    monkeypatch.setattr(log_relay, "PATIENCE_S", 30)
    place = Place()
    relay = log_relay.Relay(place.write)
    for number in range(20):
        relay.hand(str(number))
        assert place.lines[number:] == [str(number)]


def test_lines_that_follow_each_other_need_no_new_thread(monkeypatch):
    monkeypatch.setattr(log_relay, "PATIENCE_S", 30)
    monkeypatch.setattr(log_relay, "STAYS_S", 5, raising=False)
    writers = set()
    relay = log_relay.Relay(lambda line: writers.add(threading.current_thread()))
    for number in range(20):
        relay.hand(str(number))
    assert len(writers) == 1


def test_a_log_that_hung_gets_the_first_lines_in_their_order_and_how_many_were_lost(monkeypatch):
    monkeypatch.setattr(log_relay, "MOST_CHARACTERS", 1000)
    place = Place(hangs=True)
    relayed = logs.Relayed(place)
    logs.configure("info", relayed)
    for number in range(100):
        structlog.get_logger("test").info("counted", number=number)
    place.takes.set()
    until(lambda: place.lines and "log lines lost" in place.lines[-1])
    *kept, last = place.lines
    assert kept and all(f'"number": {number},' in line for number, line in enumerate(kept))
    assert f'"lines": {100 - len(kept)},' in last


def test_a_terminal_that_hangs_keeps_nothing_from_the_file():
    terminal, file = Place(hangs=True), Place()
    relayed = logs.Relayed(terminal, file)
    for word in ("one", "two"):
        print(word, file=relayed, flush=True)
    until(lambda: file.lines == ["one\n", "two\n"])
    terminal.takes.set()
    relayed.finish()
    assert terminal.lines == file.lines


def test_a_line_for_which_there_was_no_thread_is_written_at_the_end(monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    place = Place()
    relay = log_relay.Relay(place.write)
    with monkeypatch.context() as patched:
        patched.setattr(threading.Thread, "start", refuse)
        relay.hand("last words")
    relay.finish(1)
    assert place.lines == ["last words"]


@thorough_only
def test_a_controller_whose_output_nobody_reads_takes_jobs_and_ends_when_told(tmp_path):
    config, (reader, writer) = write_config(tmp_path, log_level="debug"), os.pipe()
    program = [sys.executable, "-m", "flurm.cli.main", "foreground"]
    with subprocess.Popen(program, stderr=writer, env=os.environ | {"FLURM_CONF": str(config)}) as controller:
        try:
            with open(reader, closefd=False) as said:
                assert any("FLURM serves" in line for line in said)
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

"""Signals that come while a daemon still loads its code: a reload right after a start, or logrotate at a boot."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest

from tests.thorough import thorough_only

PROGRAMS = [
    "main foreground --config slurm.conf",
    "flurmd -D --config slurm.conf",
    "slurmctld -D",
    "slurmd -D",
    "slurmdbd -D",
]
LATE = """
import signal, threading
from flurm.cli.daemons import daemon, early_signals
early_signals.put_off()
signal.raise_signal(signal.SIGHUP)
obeyed = threading.Semaphore(0)
daemon.on_signals({signal.SIGUSR2: lambda: print("not sent")})
daemon.on_signals({signal.SIGHUP: obeyed.release})
daemon.on_signals({signal.SIGHUP: lambda: print("twice")})
assert obeyed.acquire(timeout=20)
"""


@thorough_only
@pytest.mark.parametrize("program", PROGRAMS)
def test_no_signal_that_a_daemon_takes_ends_one_that_is_starting(tmp_path, program):
    for name in ("slurm.conf", "slurmdbd.conf"):
        (tmp_path / name).write_text("nonsense\n")
    argv = [sys.executable, "-X", "importtime", "-m", *f"flurm.cli.{program}".split()]
    env = os.environ | {"SLURM_CONF": str(tmp_path / "slurm.conf")}
    with subprocess.Popen(argv, cwd=tmp_path, env=env, stderr=subprocess.PIPE, text=True) as daemon:
        next(line for line in daemon.stderr if "msgspec" in line)
        for each in (signal.SIGHUP, signal.SIGUSR2, signal.SIGUSR1):
            daemon.send_signal(each)
        last_words = daemon.stderr.read().splitlines()[-1:]
    assert (daemon.returncode, ".conf" in "".join(last_words)) == (1, True)


@thorough_only
def test_a_signal_that_came_before_anybody_could_act_on_it_is_obeyed_once():
    done = subprocess.run([sys.executable, "-c", LATE], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, ""), done.stderr

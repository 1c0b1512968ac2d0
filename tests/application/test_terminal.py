"""What users write orders nobody's terminal about; files and programs get it byte for byte."""

from __future__ import annotations

import io
import os
import pty
import subprocess
import sys

import pytest
import structlog

from flurm.cli.daemons import logs
from flurm.console.show import text
from flurm.console.visible import visible
from flurm.observer.application import _cell
from tests.faults.daemons import Daemons

NAME = "a\x1b[2J\nb\u202ec"
SHOWN = "a?[2J?b?c"


@pytest.fixture(scope="module")
def cluster():
    with Daemons(embedded_node=False) as cluster:
        cluster.client.submit("echo '\x1b'", priority=0, name=NAME)
        yield cluster


def on_a_terminal(cluster, *words):
    """What a command prints where its output is a terminal."""
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "flurm.client.main", *words]
    subprocess.run(command, env={**os.environ, "FLURM_CONF": str(cluster.config)}, stdout=theirs, check=True)
    os.close(theirs)
    found = b""
    try:
        while data := os.read(ours, 65536):
            found += data
    except OSError:  # all is read, and nobody is at the other end
        pass
    os.close(ours)
    return found.decode().replace("\r\n", "\n")


def test_a_terminal_is_shown_names_without_orders_and_others_get_the_name(cluster):
    assert on_a_terminal(cluster, "squeue", "-h", "-o", "%j|") == f"{SHOWN}|\n"
    assert f"JobName={SHOWN}\n" in on_a_terminal(cluster, "scontrol", "show", "job", "1")
    assert cluster.run("squeue", "-h", "-o", "%j|").stdout == f"{NAME}|\n"


def test_a_script_is_written_as_it_is(cluster):
    assert on_a_terminal(cluster, "scontrol", "write", "batch_script", "1", "-") == "#!/bin/sh\necho '\x1b'\n"


def test_the_console_and_the_observer_show_the_same():
    assert text([{"name": NAME}]) == f"name\n{SHOWN}"
    assert text("two\nlines\x1b") == "two\nlines?"
    assert _cell("[/b]" + NAME).plain == "[/b]" + SHOWN
    assert visible("größe") == "größe"


def test_nothing_that_is_logged_on_a_terminal_begins_a_line_of_its_own():
    terminal = io.StringIO()
    logs.configure("info", terminal, terminal=True)
    structlog.get_logger("x").warning("request refused", reason="x\n2026 [error] forged\x1b[1m")
    assert terminal.getvalue().count("\n") == 1
    assert "x?2026 [error] forged?[1m" in terminal.getvalue()

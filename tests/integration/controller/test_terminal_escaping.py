"""Control characters in user input are masked on terminals, and passed unchanged to files and pipes."""

import io
import os
import pty
import subprocess
import sys

import pytest
import structlog

from flurm.cli.daemons import logs
from flurm.console.formatting import format_value
from flurm.observer.application import _text_cell
from flurm.util.terminal_text import sanitize_text
from tests.support.faults.daemons import Daemons

NAME = "a\x1b[2J\nb\u202ec"
ESCAPED_NAME = "a?[2J?b?c"


@pytest.fixture(scope="module")
def cluster():
    with Daemons(embedded_node=False) as cluster:
        cluster.client.submit("echo '\x1b'", priority=0, name=NAME)
        yield cluster


def run_on_terminal(cluster, *args):
    """Run a client command with stdout on a pseudo-terminal and return its output."""
    primary, secondary = pty.openpty()
    command = [sys.executable, "-m", "flurm.client.main", *args]
    subprocess.run(command, env={**os.environ, "FLURM_CONF": str(cluster.config)}, stdout=secondary, check=True)
    os.close(secondary)
    output = b""
    try:
        while data := os.read(primary, 65536):
            output += data
    except OSError:  # end of output: the other side is closed
        pass
    os.close(primary)
    return output.decode().replace("\r\n", "\n")


def test_job_name_is_escaped_on_terminal_but_not_in_pipe(cluster):
    assert run_on_terminal(cluster, "squeue", "-h", "-o", "%j|") == f"{ESCAPED_NAME}|\n"
    assert f"JobName={ESCAPED_NAME}\n" in run_on_terminal(cluster, "scontrol", "show", "job", "1")
    assert cluster.run("squeue", "-h", "-o", "%j|").stdout == f"{NAME}|\n"


def test_batch_script_is_written_unescaped(cluster):
    assert run_on_terminal(cluster, "scontrol", "write", "batch_script", "1", "-") == "#!/bin/sh\necho '\x1b'\n"


def test_console_and_observer_escape_control_characters():
    assert format_value([{"name": NAME}]) == f"name\n{ESCAPED_NAME}"
    assert format_value("two\nlines\x1b") == "two\nlines?"
    assert _text_cell("[/b]" + NAME).plain == "[/b]" + ESCAPED_NAME
    assert sanitize_text("größe") == "größe"


def test_logged_value_cannot_forge_line_on_terminal():
    terminal = io.StringIO()
    logs.configure("info", terminal, terminal=True)
    structlog.get_logger("x").warning("request refused", reason="x\n2026 [error] forged\x1b[1m")
    assert terminal.getvalue().count("\n") == 1
    assert "x?2026 [error] forged?[1m" in terminal.getvalue()

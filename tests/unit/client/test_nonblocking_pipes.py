"""Standard streams that another process makes non-blocking, before or while a command runs."""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

WRITERS = {
    "print": "print('x' * 9_999_999)",
    "bytes": "sys.stdout.buffer.write(b'x' * 10_000_000) and None",
    "srun": "CommandLog('srun', 0).error('x' * 9_999_986)",
    "daemon": "StderrSink().write('x' * 10_000_000)",
}


def make_program(expression: str) -> str:
    """Return Python source that evaluates `expression` with a FLURM command's stream handling."""
    imports = "import os, sys; from flurm.util.output_errors import run_and_flush; "
    imports += "from flurm.client.steps.diagnostics import CommandLog; " * ("CommandLog" in expression)
    imports += "from flurm.cli.daemons.logs import StderrSink; " * ("StderrSink" in expression)
    return f"{imports}sys.exit(run_and_flush(lambda: {expression}))"


@pytest.mark.parametrize(("writer", "flag"), [*((each, "-E") for each in WRITERS), ("print", "-u"), ("bytes", "-u")])
def test_no_output_is_lost(writer, flag):
    program = make_program(f"os.set_blocking(1, False) or {WRITERS[writer]}")
    result = subprocess.run(
        [sys.executable, flag, "-c", program], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False
    )
    assert (len(result.stdout), result.returncode) == (10_000_000, 0)


def test_pause_in_input_is_not_treated_as_eof():
    read_fd, write_fd = os.pipe()
    os.set_blocking(read_fd, False)
    os.write(write_fd, b"#!/bin/sh\r\n")
    program = make_program("print(repr(sys.stdin.read(5) + str(print(flush=True) or sys.stdin.read())))")
    with subprocess.Popen([sys.executable, "-c", program], stdin=read_fd, stdout=subprocess.PIPE, text=True) as reader:
        reader.stdout.readline()
        while Path(f"/proc/{reader.pid}/stat").read_text().rpartition(") ")[2][0] not in "SZ":
            time.sleep(0.01)
        os.write(write_fd, b"true\n")
        os.close(write_fd)
        os.close(read_fd)
        assert reader.stdout.read() == repr("#!/bin/sh\r\ntrue\n") + "\n"

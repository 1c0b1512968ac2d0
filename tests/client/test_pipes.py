"""Pipes that somebody who shares them sets not to block, before a command starts or while it runs."""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

WRITERS = {
    "print": "print('x' * 9_999_999)",
    "bytes": "sys.stdout.buffer.write(b'x' * 10_000_000) and None",
    "srun": "Voice('srun', 0).complain('x' * 9_999_986)",
    "daemon": "StandardError().write('x' * 10_000_000)",
}


def program_that(does: str) -> str:
    imports = "import os, sys; from flurm.streams import to_the_end; "
    imports += "from flurm.client.steps.voice import Voice; " * ("Voice" in does)
    imports += "from flurm.cli.daemons.logs import StandardError; " * ("StandardError" in does)
    return f"{imports}sys.exit(to_the_end(lambda: {does}))"


@pytest.mark.parametrize(("writer", "flag"), [*((each, "-E") for each in WRITERS), ("print", "-u"), ("bytes", "-u")])
def test_no_output_is_lost(writer, flag):
    program = program_that(f"os.set_blocking(1, False) or {WRITERS[writer]}")
    done = subprocess.run(
        [sys.executable, flag, "-c", program], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False
    )
    assert (len(done.stdout), done.returncode) == (10_000_000, 0)


def test_a_pause_in_the_input_is_not_its_end():
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    os.write(writing, b"#!/bin/sh\r\n")
    program = program_that("print(repr(sys.stdin.read(5) + str(print(flush=True) or sys.stdin.read())))")
    with subprocess.Popen([sys.executable, "-c", program], stdin=reading, stdout=subprocess.PIPE, text=True) as reader:
        reader.stdout.readline()
        while Path(f"/proc/{reader.pid}/stat").read_text().rpartition(") ")[2][0] not in "SZ":
            time.sleep(0.01)
        os.write(writing, b"true\n")
        os.close(writing)
        os.close(reading)
        assert reader.stdout.read() == repr("#!/bin/sh\r\ntrue\n") + "\n"

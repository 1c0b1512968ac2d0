"""The recorded command lines give the same output, status and requests in a warm process as in a fresh one.

All lines of a program share one worker, so state that one command left behind would show in a later one. A normal run
takes a sample; `make thorough PART=clients` runs every line.
"""

import time

import pytest

from protocol.constants import MessageType
from tests.support.client.command_comparison import (
    QueryHarness,
    SbatchHarness,
    load_command_lines,
    parse_command_line,
)
from tests.support.client.launchers import Launchers, needs_launcher
from tests.thorough import THOROUGH, thorough_only

pytestmark = [needs_launcher, thorough_only]
SAMPLE_SIZE = 4
MAX_TRIES = 5
"""The clock may tick between the two runs of a line."""


def run_line(harness, launchers, line, warm_s):
    command = parse_command_line(line)
    command.variables.update(launchers.env, FLURM_WARM=warm_s)
    result = harness.run_slurm(command)
    if isinstance(harness, SbatchHarness):
        harness.controller.drain(MessageType.REQUEST_SUBMIT_BATCH_JOB)
        result.sent.get("environment", {}).pop("FLURM_WARM", None)
    return result


@pytest.mark.parametrize("program", ["squeue", "sinfo", "scontrol", "sbatch"])
def test_warm_process_gives_the_results_of_a_fresh_one(program, tmp_path):
    lines = load_command_lines(program)
    lines = lines if THOROUGH else lines[:: len(lines) // SAMPLE_SIZE]
    differences, fresh_lines = {}, []
    with (
        (SbatchHarness if program == "sbatch" else QueryHarness)(tmp_path) as harness,
        Launchers(tmp_path) as launchers,
    ):
        for line in lines:
            for _ in range(MAX_TRIES):
                start_s, fresh = int(time.time()), run_line(harness, launchers, line, "0")
                fallbacks = launchers.fallbacks
                if (warm := run_line(harness, launchers, line, "60")) == fresh:
                    break
                if int(time.time()) == start_s:
                    break
            if warm != fresh:
                differences[line] = fresh, warm
            if launchers.fallbacks != fallbacks:
                fresh_lines.append(line)
    assert differences == {}
    assert len(fresh_lines) <= len(lines) // 20, fresh_lines

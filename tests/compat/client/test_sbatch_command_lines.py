"""For the same command line, FLURM's and Debian's sbatch send the same request or give the same error."""

import os
import shutil
import time

import pytest

from tests.support.client.command_comparison import SbatchHarness, SubmitResult, load_command_lines, parse_command_line
from tests.thorough import THOROUGH

LINES = load_command_lines("sbatch")
OVERFLOW = "FLURM rejects a number that overflows; Debian's sbatch truncates it"
OTHER_RELEASE = "the option belongs to a Slurm release other than 22.05"
IMPLIED_GOVERNOR = "a single frequency implies the UserSpace governor, as in 26.05"
KNOWN_DIFFERENCES = {
    "sbatch -N -1": OVERFLOW,
    "sbatch --nodes=99999999999": OVERFLOW,
    "sbatch --ntasks=4294967296": OVERFLOW,
    "sbatch --cpus-per-task=70000": OVERFLOW,
    "sbatch --nice=x": "FLURM rejects a non-numeric value instead of treating it as 0",
    "sbatch --priority=x": "FLURM rejects a non-numeric value instead of ignoring it",
    "sbatch --nodelist=n[1": "FLURM rejects a hostlist without a closing bracket",
    "sbatch --partition=": "FLURM uses the default partition, as 26.05 does",
    r"#SBATCH --comment=a\ b": "a backslash escapes a space, as in 26.05",
    "sbatch -w n[1-3] -N 2": "FLURM selects any two of the listed nodes, as 26.05 does",
    **{f"sbatch --cpu-freq={each}": IMPLIED_GOVERNOR for each in ("high", "medium", "highm1", "2400000")},
    "SBATCH_CPU_FREQ_REQ=high sbatch": IMPLIED_GOVERNOR,
    "sbatch --share": OTHER_RELEASE,
    "sbatch -N 2,4": OTHER_RELEASE,
    "sbatch --export=NIL": OTHER_RELEASE,
    "sbatch --extra=words": OTHER_RELEASE,
    "sbatch --tres-per-task=cpu:2": OTHER_RELEASE,
    # For any other user, both programs reject --uid.
    **({"sbatch --uid=nobody": "the job gets a group of the given user"} if os.geteuid() == 0 else {}),
    "sbatch -n": "the missing script is reported first",
    "#SBATCH --mem = 4G": "the invalid argument is reported first",
    "SBATCH_MEM_BIND=local sbatch": "the variable is passed to the job like the command-line option",
    "sbatch --clusters=typed": "FLURM resolves the local cluster without a database",
    "SBATCH_CLUSTERS=typed sbatch": "FLURM resolves the local cluster without a database",
}


def describe_difference(expected: SubmitResult, actual: SubmitResult) -> str:
    """Describe how two results differ, or return "". Errors are compared by exit status and last line."""
    if expected.status or actual.status:
        errors = [(result.status, result.stderr.strip().rpartition("\n")[2]) for result in (expected, actual)]
        return "" if errors[0] == errors[1] else f"{errors[0]} / {errors[1]}"
    fields = [name for name in expected.sent if expected.sent[name] != actual.sent[name]]
    return "; ".join(f"{name}: {expected.sent[name]!r} / {actual.sent[name]!r}" for name in fields)


def compare_line(harness: SbatchHarness, line: str) -> str:
    """Run a command line with both programs and return the difference, or ""."""
    for _ in range(20):
        # `now` matches only if both run within the same second. The clock that C reads may lag by a tick.
        start_s = int(time.time() - 0.02)
        diff = describe_difference(
            harness.run_slurm(parse_command_line(line)), harness.run_flurm(parse_command_line(line))
        )
        if not diff or "now" not in line or int(time.time()) == start_s:
            break
    return diff


@pytest.mark.slurm
@pytest.mark.skipif(shutil.which("sbatch") is None, reason="sbatch is not installed")
def test_requests_and_errors_match_slurm(tmp_path):
    assert len(LINES) > 400
    lines = LINES if THOROUGH else [*LINES[::5], *KNOWN_DIFFERENCES]
    with SbatchHarness(tmp_path) as harness:
        diffs = {line: diff for line in lines if (diff := compare_line(harness, line))}
    assert {line: diff for line, diff in diffs.items() if line not in KNOWN_DIFFERENCES} == {}
    assert diffs.keys() == KNOWN_DIFFERENCES.keys(), "remove obsolete entries from KNOWN_DIFFERENCES"

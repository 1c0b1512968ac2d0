"""FLURM's squeue, sinfo and scontrol behave like Debian's for the same command lines.

The output, the state-changing requests and the errors must be identical. A normal run selects a sample of the lines,
which is fixed in CI and random elsewhere; `make thorough PART=clients` runs all of them.
"""

import json
import os
import random
import re
import shutil

import pytest
import yaml

from tests.support.client.command_comparison import QueryHarness, QueryResult, load_command_lines, parse_command_line
from tests.thorough import THOROUGH, thorough_only

SAMPLE_SIZE = 60
BACKWARD_COMPATIBLE = "FLURM accepts this for compatibility with its first release"
BLANKS = "FLURM ignores spaces around list items"
TRAILING_TEXT = "FLURM rejects trailing text after a job ID instead of ignoring it"
UNTERMINATED_LIST = "FLURM rejects a hostlist without a closing bracket"
LOCAL_CLUSTER = "FLURM resolves the local cluster without a database"
SORT_KEY = "FLURM sorts by this key instead of ignoring or rejecting it"
BATCH_STEP = "FLURM distinguishes the batch step from step 0"
TRUNCATION = "FLURM truncates only values that are too long, and marks the truncation"
VALUE_IN_ERROR = "FLURM reports the invalid value instead of reporting that no changes were specified"
INVALID_VALUE = "FLURM rejects an invalid value instead of sending it or treating it as 0"
UNSUPPORTED = "FLURM lacks this feature and reports that without contacting the controller"
NO_REASON_USER = "FLURM does not show root as the author of a reason in a row without nodes"
NEWER_RELEASE = "later Slurm releases accept this"
KNOWN_DIFFERENCES = {
    "squeue": {
        "squeue -l --start -o %i": BACKWARD_COMPATIBLE,
        "squeue -l -o %i": BACKWARD_COMPATIBLE,
        "squeue -lh -o %i": BACKWARD_COMPATIBLE,
        "squeue -o %i -O jobid": BACKWARD_COMPATIBLE,
        "squeue -O jobid -o %i": BACKWARD_COMPATIBLE,
        'squeue -O "jobid, name"': BLANKS,
        'squeue -O "jobid ,name"': BLANKS,
        'squeue -t "PD, R"': BLANKS,
        'squeue -S "P, i"': BLANKS,
        'squeue -S "i "': BLANKS,
        "squeue -j 70038_[3-4]": TRAILING_TEXT,
        "squeue -j 70000abc": TRAILING_TEXT,
        "squeue -j 99999999999": "FLURM rejects a number that overflows instead of truncating it",
        "squeue -j 70005+1": "FLURM selects the given heterogeneous component, not the first",
        "squeue -O jobid:-10": "FLURM does not accept a negative field width",
        "squeue -t all -O jobid:8,stderr:60,stdin,stdout:60": "arrays show their file pattern, as in later releases",
        "squeue -t all -O jobid:8,excnodes,exc_nodes,schednodes": NEWER_RELEASE,
        "squeue -w n[1": UNTERMINATED_LIST,
        "squeue -S c,i": SORT_KEY,
        "squeue -S f,i": SORT_KEY,
        "squeue -S A": SORT_KEY,
        "squeue -S F,i": SORT_KEY,
        "squeue -S K,i": SORT_KEY,
        "squeue -S b,i": SORT_KEY,
        "squeue -s70000.batch": BATCH_STEP,
        "squeue --steps=70000.x": BATCH_STEP,
        'squeue -s -o "%all"': "FLURM prints no separator after the last field",
        "SLURM_BITSTR_LEN=5 squeue": TRUNCATION,
        "SLURM_CLUSTERS=typed squeue": LOCAL_CLUSTER,
        "squeue -M typed": LOCAL_CLUSTER,
        "squeue --json=1": "the argument is a version, as in later releases",
        "squeue --json -u bin": "filters apply to JSON output, as in later releases",
    },
    "sinfo": {
        "sinfo -p secret -a": BACKWARD_COMPATIBLE,
        'sinfo -o "%i"': "%i shows the reservation, as in later releases",
        "sinfo -l -o %P": BACKWARD_COMPATIBLE,
        "sinfo -O partition -o %P": BACKWARD_COMPATIBLE,
        "sinfo -t failing": BACKWARD_COMPATIBLE,
        "SINFO_FORMAT2=partition:10,nodes sinfo": BACKWARD_COMPATIBLE,
        'sinfo -p "debug, long"': BLANKS,
        'sinfo -t "idle, alloc"': BLANKS,
        'sinfo -O "partition, available"': BLANKS,
        "sinfo -n n[1": UNTERMINATED_LIST,
        **{f"sinfo -t {state}": NEWER_RELEASE for state in ("inval", "power_up", "reboot_issued", "reboot_requested")},
        "sinfo -t idle,all": "`all` selects every state and does not abbreviate `allocated`",
        'sinfo -o "%P %u"': NO_REASON_USER,
        "sinfo -o %all": "FLURM prints no spaces before the separators",
        "sinfo -O all": "FLURM prints no spaces before the separators",
        "sinfo -O All": "FLURM prints no spaces before the separators",
        "SLURM_CLUSTERS=typed sinfo": LOCAL_CLUSTER,
        "sinfo -M typed": LOCAL_CLUSTER,
        "sinfo --json": "unknown values are null, not 4294967294",
        "sinfo idle": "FLURM rejects an unexpected argument",
    },
    "scontrol": {
        "scontrol update jobid=70008 starttime=yesterday": VALUE_IN_ERROR,
        "scontrol update jobid=70008 starttime=": VALUE_IN_ERROR,
        "scontrol update jobid=70008 deadline=never": VALUE_IN_ERROR,
        "scontrol update nodename=n1 weight=x": VALUE_IN_ERROR,
        "scontrol update nodename=n1 weight=-1": VALUE_IN_ERROR,
        "scontrol update jobid=70005 numcpus=x": "FLURM reports the error only once",
        "scontrol update jobid=70005 numnodes=x": INVALID_VALUE,
        "scontrol update jobid=70005 numnodes=all": INVALID_VALUE,
        "scontrol update jobid=70005 switches=x": INVALID_VALUE,
        "scontrol update jobid=70005 nice=x": INVALID_VALUE,
        "scontrol update jobid=70038 arraytaskthrottle=x": INVALID_VALUE,
        "scontrol update partitionname=debug maxnodes=x": INVALID_VALUE,
        "scontrol update jobid=70005 extra=words": NEWER_RELEASE,
        "scontrol update partitionname=debug nodes+=n5": NEWER_RELEASE,
        "scontrol update partitionname=debug nodes-=n1": NEWER_RELEASE,
        "scontrol update nodename=n1 state=alloc": INVALID_VALUE,
        "scontrol update stepid=70000.x timelimit=10": INVALID_VALUE,
        "scontrol update stepid=70000.0 timelimit=+5": "a step without a time limit cannot be extended",
        "scontrol update jobid=70005 minmemorynode=2G": BACKWARD_COMPATIBLE,
        "scontrol update jobid=70005 minmemorycpu=1G": BACKWARD_COMPATIBLE,
        "scontrol update jobid=70005 stderr=/tmp/e": BACKWARD_COMPATIBLE,
        "scontrol update jobid=70005 stdin=/tmp/i": BACKWARD_COMPATIBLE,
        "scontrol update partitionname=debug defmempernode=unlimited": BACKWARD_COMPATIBLE,
        "scontrol top 70005 70008": BACKWARD_COMPATIBLE,
        "scontrol update jobid=70005 gres=": "an empty list clears the GRES; slurmctld rejects 22.05's request",
        "scontrol update nodename=n1 cpubind=x": "scontrol 22.05 appends `No error`; 26.05 does not",
        "scontrol update frontendname=f state=up": UNSUPPORTED,
        "scontrol show job 0": "0 is not a valid job ID",
        "scontrol show step": "FLURM shows every step",
        "scontrol show steps": "FLURM shows every step",
        "scontrol show step 70000.batch": BATCH_STEP,
        "scontrol show step 70038_2.0": BATCH_STEP,
        "scontrol show nodename=n1": BACKWARD_COMPATIBLE,
        "scontrol show p debug": BACKWARD_COMPATIBLE,
        "scontrol show hostnames n[1": UNTERMINATED_LIST,
        "SLURM_JOB_NODELIST=n[1-2] scontrol show hostnames": "FLURM uses the variable regardless of stdin",
        "SLURM_BITSTR_LEN=5 scontrol show job 70013": TRUNCATION,
        "scontrol hold name=plain": "FLURM reports no error after a successful operation",
        "scontrol hold jobname=plain": "FLURM reports no error after a successful operation",
        "scontrol release name=plain": "FLURM reports no error after a successful operation",
    },
}


def select_lines(program: str) -> list[str]:
    """Return the command lines to test in this run."""
    lines = load_command_lines(program)
    rng = random.Random(program if os.environ.get("CI") else None)
    return lines if THOROUGH else rng.sample(lines, SAMPLE_SIZE)


_ANY_ORDER = re.compile(r"sinfo.* (-\w*[NRoO]|--(Node|list|[fF]orm))|FORMAT.*sinfo")
"""Unless the lines are per partition, Debian's sinfo prints them in the order in which its threads produce them."""


def describe_difference(line: str, expected: QueryResult, actual: QueryResult) -> str:
    """Describe how two results differ, or return "".

    Errors are compared by exit status and last line, or by the last nine lines for scontrol.
    """
    tail_length = 9 if "scontrol" in line else 1
    errors = [
        (result.output.status, result.output.error.strip().splitlines()[-tail_length:]) for result in (expected, actual)
    ]
    if errors[0] != errors[1]:
        return f"{errors[0]} / {errors[1]}"
    if expected.sent != actual.sent:
        return f"{expected.sent} / {actual.sent}"
    texts = [result.output.out.splitlines() for result in (expected, actual)]
    if _ANY_ORDER.search(line) and "-S" not in line:
        texts = [sorted(result) for result in texts]
    if expected.output.status or texts[0] == texts[1]:
        return ""
    return next(f"{a!r} / {b!r}" for a, b in zip([*texts[0], ""], [*texts[1], ""], strict=False) if a != b)


def compare_line(harness: QueryHarness, line: str) -> str:
    """Return the difference if it persists for three tries. The clock may tick between the two programs."""
    command, diff = parse_command_line(line), ""
    for _ in range(3):
        if not (diff := describe_difference(line, harness.run_slurm(command), harness.run_flurm(command))):
            break
    return diff


@thorough_only
@pytest.mark.slurm
@pytest.mark.skipif(shutil.which("squeue") is None, reason="squeue is not installed")
@pytest.mark.parametrize("program", KNOWN_DIFFERENCES)
def test_output_and_requests_match_slurm(program, tmp_path):
    lines = select_lines(program)
    with QueryHarness(tmp_path) as harness:
        diffs = {line: diff for line in lines if (diff := compare_line(harness, line))}
    reasons = KNOWN_DIFFERENCES[program]
    assert {line: diff for line, diff in diffs.items() if line not in reasons} == {}
    assert diffs.keys() == reasons.keys() & set(lines), "remove obsolete entries from KNOWN_DIFFERENCES"


@pytest.mark.parametrize("line", ["squeue --{}", "sinfo --{}"])
def test_yaml_and_json_output_are_equivalent(line, tmp_path):
    with QueryHarness(tmp_path) as harness:
        as_json, as_yaml = (
            harness.run_flurm(parse_command_line(line.format(form))).output.out for form in ("json", "yaml")
        )
    assert yaml.safe_load(as_yaml) == json.loads(as_json)
    assert "\\/" in as_json and as_yaml.startswith("meta:\n")

"""FLURM's squeue, sinfo and scontrol behave like Debian's for the same command lines.

The output, the state-changing requests and the errors must be identical. A normal run selects a sample of the lines,
which is fixed in CI and random elsewhere; `make thorough PART=clients` runs all of them.
"""

from __future__ import annotations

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
BACKWARD_COMPATIBLE = "the first release took it, and what was written for that works"
BLANKS = "blanks between words do no harm"
TRAILING_TEXT = "a text that begins as one is refused, not read up to there"
UNTERMINATED_LIST = "a list without its end is refused"
LOCAL_CLUSTER = "the own cluster needs no database to be found"
SORT_KEY = "it is sorted by, not taken for nothing or refused"
BATCH_STEP = "the batch step is not step 0"
TRUNCATION = "what fits is not cut off, and what is cut off says so"
VALUE_IN_ERROR = "the value is told, not that nothing else is to change"
INVALID_VALUE = "a value that makes no sense is refused, not sent or taken for 0"
UNSUPPORTED = "FLURM has none, and says so before anybody is asked"
NO_REASON_USER = "where no node is, root has set no reason"
NEWER_RELEASE = "later releases take it"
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
        "squeue -j 99999999999": "a number that does not fit is none, not what is left of it",
        "squeue -j 70005+1": "that part of the group, not the first",
        "squeue -O jobid:-10": "a width is no negative number",
        "squeue -t all -O jobid:8,stderr:60,stdin,stdout:60": "an array's files have its pattern, as in later releases",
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
        'squeue -s -o "%all"': "no bar stands behind the last field",
        "SLURM_BITSTR_LEN=5 squeue": TRUNCATION,
        "SLURM_CLUSTERS=typed squeue": LOCAL_CLUSTER,
        "squeue -M typed": LOCAL_CLUSTER,
        "squeue --json=1": "the argument is a version, as in later releases",
        "squeue --json -u bin": "filters count, as in later releases",
    },
    "sinfo": {
        "sinfo -p secret -a": BACKWARD_COMPATIBLE,
        'sinfo -o "%i"': "the reservation, as in later releases",
        "sinfo -l -o %P": BACKWARD_COMPATIBLE,
        "sinfo -O partition -o %P": BACKWARD_COMPATIBLE,
        "sinfo -t failing": BACKWARD_COMPATIBLE,
        "SINFO_FORMAT2=partition:10,nodes sinfo": BACKWARD_COMPATIBLE,
        'sinfo -p "debug, long"': BLANKS,
        'sinfo -t "idle, alloc"': BLANKS,
        'sinfo -O "partition, available"': BLANKS,
        "sinfo -n n[1": UNTERMINATED_LIST,
        **{f"sinfo -t {state}": NEWER_RELEASE for state in ("inval", "power_up", "reboot_issued", "reboot_requested")},
        "sinfo -t idle,all": "all is every state, not a short form of allocated",
        'sinfo -o "%P %u"': NO_REASON_USER,
        "sinfo -o %all": "no blanks stand before the bars",
        "sinfo -O all": "the same",
        "sinfo -O All": "the same",
        "SLURM_CLUSTERS=typed sinfo": LOCAL_CLUSTER,
        "sinfo -M typed": LOCAL_CLUSTER,
        "sinfo --json": "what nobody knows is null, not 4294967294",
        "sinfo idle": "a word that means nothing is refused",
    },
    "scontrol": {
        "scontrol update jobid=70008 starttime=yesterday": VALUE_IN_ERROR,
        "scontrol update jobid=70008 starttime=": VALUE_IN_ERROR,
        "scontrol update jobid=70008 deadline=never": VALUE_IN_ERROR,
        "scontrol update nodename=n1 weight=x": VALUE_IN_ERROR,
        "scontrol update nodename=n1 weight=-1": VALUE_IN_ERROR,
        "scontrol update jobid=70005 numcpus=x": "it is told once",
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
        "scontrol update stepid=70000.0 timelimit=+5": "a step without a limit has none to add to",
        "scontrol update jobid=70005 minmemorynode=2G": BACKWARD_COMPATIBLE,
        "scontrol update jobid=70005 minmemorycpu=1G": BACKWARD_COMPATIBLE,
        "scontrol update jobid=70005 stderr=/tmp/e": BACKWARD_COMPATIBLE,
        "scontrol update jobid=70005 stdin=/tmp/i": BACKWARD_COMPATIBLE,
        "scontrol update partitionname=debug defmempernode=unlimited": BACKWARD_COMPATIBLE,
        "scontrol top 70005 70008": BACKWARD_COMPATIBLE,
        "scontrol update jobid=70005 gres=": "an empty list clears them; slurmctld refuses what Debian's sends",
        "scontrol update nodename=n1 cpubind=x": "Debian's adds `No error`; that of 26.05 does not",
        "scontrol update frontendname=f state=up": UNSUPPORTED,
        "scontrol show job 0": "0 is no job",
        "scontrol show step": "each is shown",
        "scontrol show steps": "the same",
        "scontrol show step 70000.batch": BATCH_STEP,
        "scontrol show step 70038_2.0": BATCH_STEP,
        "scontrol show nodename=n1": BACKWARD_COMPATIBLE,
        "scontrol show p debug": BACKWARD_COMPATIBLE,
        "scontrol show hostnames n[1": UNTERMINATED_LIST,
        "SLURM_JOB_NODELIST=n[1-2] scontrol show hostnames": "the variable counts, wherever stdin comes from",
        "SLURM_BITSTR_LEN=5 scontrol show job 70013": TRUNCATION,
        "scontrol hold name=plain": "what was done is no error",
        "scontrol hold jobname=plain": "the same",
        "scontrol release name=plain": "the same",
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
    assert diffs.keys() == reasons.keys() & set(lines), "what is the same by now needs no reason"


@pytest.mark.parametrize("line", ["squeue --{}", "sinfo --{}"])
def test_yaml_and_json_output_are_equivalent(line, tmp_path):
    with QueryHarness(tmp_path) as harness:
        as_json, as_yaml = (
            harness.run_flurm(parse_command_line(line.format(form))).output.out for form in ("json", "yaml")
        )
    assert yaml.safe_load(as_yaml) == json.loads(as_json)
    assert "\\/" in as_json and as_yaml.startswith("meta:\n")

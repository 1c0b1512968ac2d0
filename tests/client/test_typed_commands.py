"""What people type at squeue, sinfo and scontrol comes to the same with FLURM's as with Debian's.

What is printed is the same to the character, what is to change something is sent alike, or the same refusal comes.

A part of the lines is tried each time, another one outside CI; `make thorough PART=clients` tries all.
"""

from __future__ import annotations

import json
import os
import random
import re
import shutil

import pytest
import yaml

from tests.client.typed import Printed, Reader, lines_of, read
from tests.thorough import THOROUGH, thorough_only

EACH_TIME = 60
FIRST = "the first release took it, and what was written for that works"
BLANKS = "blanks between words do no harm"
WHOLE = "a text that begins as one is refused, not read up to there"
EMPTY = "a list without its end is refused"
ONE_CLUSTER = "the own cluster needs no database to be found"
SORTS = "it is sorted by, not taken for nothing or refused"
STEPS = "the batch step is not step 0"
CUT = "what fits is not cut off, and what is cut off says so"
NAMED = "the value is told, not that nothing else is to change"
WRONG = "a value that makes no sense is refused, not sent or taken for 0"
ABSENT = "FLURM has none, and says so before anybody is asked"
NOBODY = "where no node is, root has set no reason"
LATER = "later releases take it"
DIFFERENT = {
    "squeue": {
        "squeue -l --start -o %i": FIRST,
        "squeue -l -o %i": FIRST,
        "squeue -lh -o %i": FIRST,
        "squeue -o %i -O jobid": FIRST,
        "squeue -O jobid -o %i": FIRST,
        'squeue -O "jobid, name"': BLANKS,
        'squeue -O "jobid ,name"': BLANKS,
        'squeue -t "PD, R"': BLANKS,
        'squeue -S "P, i"': BLANKS,
        'squeue -S "i "': BLANKS,
        "squeue -j 70038_[3-4]": WHOLE,
        "squeue -j 70000abc": WHOLE,
        "squeue -j 99999999999": "a number that does not fit is none, not what is left of it",
        "squeue -j 70005+1": "that part of the group, not the first",
        "squeue -O jobid:-10": "a width is no negative number",
        "squeue -t all -O jobid:8,stderr:60,stdin,stdout:60": "an array's files have its pattern, as in later releases",
        "squeue -t all -O jobid:8,excnodes,exc_nodes,schednodes": LATER,
        "squeue -w n[1": EMPTY,
        "squeue -S c,i": SORTS,
        "squeue -S f,i": SORTS,
        "squeue -S A": SORTS,
        "squeue -S F,i": SORTS,
        "squeue -S K,i": SORTS,
        "squeue -S b,i": SORTS,
        "squeue -s70000.batch": STEPS,
        "squeue --steps=70000.x": STEPS,
        'squeue -s -o "%all"': "no bar stands behind the last field",
        "SLURM_BITSTR_LEN=5 squeue": CUT,
        "SLURM_CLUSTERS=typed squeue": ONE_CLUSTER,
        "squeue -M typed": ONE_CLUSTER,
        "squeue --json=1": "the argument is a version, as in later releases",
        "squeue --json -u bin": "filters count, as in later releases",
    },
    "sinfo": {
        "sinfo -p secret -a": FIRST,
        'sinfo -o "%i"': "the reservation, as in later releases",
        "sinfo -l -o %P": FIRST,
        "sinfo -O partition -o %P": FIRST,
        "sinfo -t failing": FIRST,
        "SINFO_FORMAT2=partition:10,nodes sinfo": FIRST,
        'sinfo -p "debug, long"': BLANKS,
        'sinfo -t "idle, alloc"': BLANKS,
        'sinfo -O "partition, available"': BLANKS,
        "sinfo -n n[1": EMPTY,
        **{f"sinfo -t {state}": LATER for state in ("inval", "power_up", "reboot_issued", "reboot_requested")},
        "sinfo -t idle,all": "all is every state, not a short form of allocated",
        'sinfo -o "%P %u"': NOBODY,
        "sinfo -o %all": "no blanks stand before the bars",
        "sinfo -O all": "the same",
        "sinfo -O All": "the same",
        "SLURM_CLUSTERS=typed sinfo": ONE_CLUSTER,
        "sinfo -M typed": ONE_CLUSTER,
        "sinfo --json": "what nobody knows is null, not 4294967294",
        "sinfo idle": "a word that means nothing is refused",
    },
    "scontrol": {
        "scontrol update jobid=70008 starttime=yesterday": NAMED,
        "scontrol update jobid=70008 starttime=": NAMED,
        "scontrol update jobid=70008 deadline=never": NAMED,
        "scontrol update nodename=n1 weight=x": NAMED,
        "scontrol update nodename=n1 weight=-1": NAMED,
        "scontrol update jobid=70005 numcpus=x": "it is told once",
        "scontrol update jobid=70005 numnodes=x": WRONG,
        "scontrol update jobid=70005 numnodes=all": WRONG,
        "scontrol update jobid=70005 switches=x": WRONG,
        "scontrol update jobid=70005 nice=x": WRONG,
        "scontrol update jobid=70038 arraytaskthrottle=x": WRONG,
        "scontrol update partitionname=debug maxnodes=x": WRONG,
        "scontrol update jobid=70005 extra=words": LATER,
        "scontrol update partitionname=debug nodes+=n5": LATER,
        "scontrol update partitionname=debug nodes-=n1": LATER,
        "scontrol update nodename=n1 state=alloc": WRONG,
        "scontrol update stepid=70000.x timelimit=10": WRONG,
        "scontrol update stepid=70000.0 timelimit=+5": "a step without a limit has none to add to",
        "scontrol update jobid=70005 minmemorynode=2G": FIRST,
        "scontrol update jobid=70005 minmemorycpu=1G": FIRST,
        "scontrol update jobid=70005 stderr=/tmp/e": FIRST,
        "scontrol update jobid=70005 stdin=/tmp/i": FIRST,
        "scontrol update partitionname=debug defmempernode=unlimited": FIRST,
        "scontrol top 70005 70008": FIRST,
        "scontrol update jobid=70005 gres=": "an empty list clears them; slurmctld refuses what Debian's sends",
        "scontrol update nodename=n1 cpubind=x": "Debian's adds `No error`; that of 26.05 does not",
        "scontrol update frontendname=f state=up": ABSENT,
        "scontrol show job 0": "0 is no job",
        "scontrol show step": "each is shown",
        "scontrol show steps": "the same",
        "scontrol show step 70000.batch": STEPS,
        "scontrol show step 70038_2.0": STEPS,
        "scontrol show nodename=n1": FIRST,
        "scontrol show p debug": FIRST,
        "scontrol show hostnames n[1": EMPTY,
        "SLURM_JOB_NODELIST=n[1-2] scontrol show hostnames": "the variable counts, wherever stdin comes from",
        "SLURM_BITSTR_LEN=5 scontrol show job 70013": CUT,
        "scontrol hold name=plain": "what was done is no error",
        "scontrol hold jobname=plain": "the same",
        "scontrol release name=plain": "the same",
    },
}


def chosen(program: str) -> list[str]:
    """The lines for this run."""
    lines = lines_of(program)
    luck = random.Random(program if os.environ.get("CI") else None)
    return lines if THOROUGH else luck.sample(lines, EACH_TIME)


_ANY_ORDER = re.compile(r"sinfo.* (-\w*[NRoO]|--(Node|list|[fF]orm))|FORMAT.*sinfo")
"""Debian's sinfo prints first what its threads find first, where lines are not those of a partition."""


def difference(line: str, theirs: Printed, ours: Printed) -> str:
    """What is not the same. Of refusals the exit status and the last line count, of scontrol's the whole text."""
    lines = 9 if "scontrol" in line else 1
    ends = [(each.said.status, each.said.error.strip().splitlines()[-lines:]) for each in (theirs, ours)]
    if ends[0] != ends[1]:
        return f"{ends[0]} / {ends[1]}"
    if theirs.sent != ours.sent:
        return f"{theirs.sent} / {ours.sent}"
    texts = [each.said.out.splitlines() for each in (theirs, ours)]
    if _ANY_ORDER.search(line) and "-S" not in line:
        texts = [sorted(each) for each in texts]
    if theirs.said.status or texts[0] == texts[1]:
        return ""
    return next(f"{a!r} / {b!r}" for a, b in zip([*texts[0], ""], [*texts[1], ""], strict=False) if a != b)


def tried(reader: Reader, line: str) -> str:
    """The difference, if it stays: a second may end between the two programs."""
    typed, told = read(line), ""
    for _ in range(3):
        if not (told := difference(line, reader.theirs(typed), reader.ours(typed))):
            break
    return told


@thorough_only
@pytest.mark.slurm
@pytest.mark.skipif(shutil.which("squeue") is None, reason="squeue is not installed")
@pytest.mark.parametrize("program", DIFFERENT)
def test_the_same_is_printed_and_sent(program, tmp_path):
    lines = chosen(program)
    with Reader(tmp_path) as reader:
        found = {line: told for line in lines if (told := tried(reader, line))}
    reasons = DIFFERENT[program]
    assert {line: told for line, told in found.items() if line not in reasons} == {}
    assert found.keys() == reasons.keys() & set(lines), "what is the same by now needs no reason"


@pytest.mark.parametrize("line", ["squeue --{}", "sinfo --{}"])
def test_yaml_tells_what_json_tells(line, tmp_path):
    with Reader(tmp_path) as reader:
        as_json, as_yaml = (reader.ours(read(line.format(form))).said.out for form in ("json", "yaml"))
    assert yaml.safe_load(as_yaml) == json.loads(as_json)
    assert "\\/" in as_json and as_yaml.startswith("meta:\n")

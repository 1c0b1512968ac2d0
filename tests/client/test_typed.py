"""What people type at sbatch comes to the same request from FLURM's as from Debian's, or to the same refusal."""

from __future__ import annotations

import shutil
import time

import pytest

from tests.client.typed import Submitted, Submitter, lines_of, read
from tests.thorough import THOROUGH

LINES = lines_of("sbatch")
CUT = "a number that does not fit is refused; Debian's sends what is left of it"
NEWER = "options of releases after 22.05, or before it"
GOVERNED = "one speed has the governor UserSpace, as under 26.05"
DIFFERENT = {
    "sbatch -N -1": CUT,
    "sbatch --nodes=99999999999": CUT,
    "sbatch --ntasks=4294967296": CUT,
    "sbatch --cpus-per-task=70000": CUT,
    "sbatch --nice=x": "what is no number is refused, not taken for 0",
    "sbatch --priority=x": "and not left out",
    "sbatch --nodelist=n[1": "a list without its end is refused",
    "sbatch --partition=": "the default partition, as under 26.05",
    r"#SBATCH --comment=a\ b": "a blank behind a backslash belongs to the word, as under 26.05",
    "sbatch -w n[1-3] -N 2": "any two of them, as under 26.05",
    **{f"sbatch --cpu-freq={each}": GOVERNED for each in ("high", "medium", "highm1", "2400000")},
    "SBATCH_CPU_FREQ_REQ=high sbatch": GOVERNED,
    "sbatch --share": NEWER,
    "sbatch -N 2,4": NEWER,
    "sbatch --export=NIL": NEWER,
    "sbatch --extra=words": NEWER,
    "sbatch --tres-per-task=cpu:2": NEWER,
    "sbatch --uid=nobody": "the job has a group of its user's",
    "sbatch -n": "the script that is missing then is told first",
    "#SBATCH --mem = 4G": "so is the word that is none",
    "SBATCH_MEM_BIND=local sbatch": "the job is told of it as where it is typed",
    "sbatch --clusters=typed": "the own cluster needs no database to be found",
    "SBATCH_CLUSTERS=typed sbatch": "the same",
}


def difference(theirs: Submitted, ours: Submitted) -> str:
    """What is not the same; of refusals the last line and the exit status count."""
    if theirs.status or ours.status:
        ends = [(answer.status, answer.said.strip().rpartition("\n")[2]) for answer in (theirs, ours)]
        return "" if ends[0] == ends[1] else f"{ends[0]} / {ends[1]}"
    fields = [name for name in theirs.sent if theirs.sent[name] != ours.sent[name]]
    return "; ".join(f"{name}: {theirs.sent[name]!r} / {ours.sent[name]!r}" for name in fields)


def tried(submitter: Submitter, line: str) -> str:
    """The difference. `now` is the same for both within one second, and the kernel's clock for C may lag a tick."""
    for _ in range(20):
        began_s = int(time.time() - 0.02)
        told = difference(submitter.theirs(read(line)), submitter.ours(read(line)))
        if not told or "now" not in line or int(time.time()) == began_s:
            break
    return told


@pytest.mark.slurm
@pytest.mark.skipif(shutil.which("sbatch") is None, reason="sbatch is not installed")
def test_the_same_request_is_sent_or_the_same_refusal_comes(tmp_path):
    assert len(LINES) > 400
    lines = LINES if THOROUGH else [*LINES[::5], *DIFFERENT]
    with Submitter(tmp_path) as submitter:
        found = {line: told for line in lines if (told := tried(submitter, line))}
    assert {line: told for line, told in found.items() if line not in DIFFERENT} == {}
    assert found.keys() == DIFFERENT.keys(), "what is the same by now needs no reason"

"""What is typed at several clusters, and what real Slurm makes its commands print.

A file in `stories` is as those of tests/accounting/story.py, and is typed at alpha; besides:

    aside COMMAND      done with Slurm's commands, and not looked at
    slurm COMMAND      typed with Slurm's commands also where the others are FLURM's own
    kill NAME          that controller or node daemon is killed; `start NAME` starts it again

`python -m tests.clusters.story NAME...` records `golden/NAME.RELEASE` from real Slurm.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

from tests.accounting.story import commands_in, on_a_terminal
from tests.clusters.campus import NEWER, OLDER, Campus, Member

HERE = Path(__file__).parent
_PRIORITIES = ("PriorityType=priority/multifactor", "PriorityWeightPartition=1000")
_ID = re.compile(r"\b([12]00\d\d|\d{8,9})\b")
_MOMENT = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d")


def members(alpha: str, beta: str) -> list[Member]:
    """The clusters of all stories, by what they run."""
    return [
        Member("alpha", alpha, conf=(*_PRIORITIES, "FirstJobId=10001")),
        Member("beta", beta, nodes=2, conf=(*_PRIORITIES, "FirstJobId=20001")),
    ]


def play(name: str, campus: Campus, release: str) -> str:
    """What a terminal would show."""
    shown = ""
    for user, line in commands_in(HERE / "stories" / name, release):
        match line.partition(" ")[::2]:
            case "until", condition:
                campus.until(condition, clients=release)
            case "aside", command:
                campus.does(command, user or "root", clients=release)
            case "kill" | "start" as what, daemon:
                getattr(campus, what)(daemon)
            case "slurm", command:
                shown += on_a_terminal(user, command, campus.tries(command, user or "root", clients=release))
            case _:
                shown += on_a_terminal(user, line, campus.tries(line, user or "root"))
    return _ID.sub(lambda found: _whose(int(found[0])), _MOMENT.sub("MOMENT", shown))


def _whose(job_id: int) -> str:
    """Ids are not compared: slurmctld spends one on each question when a job would start."""
    return f"ID_OF_{'ALPHA' if (job_id >> 26 or job_id // 10_000) == 1 else 'BETA'}"


def golden(name: str, release: str) -> Path:
    """Where real Slurm's answers are kept."""
    return HERE / "golden" / f"{name}.{release}"


def real(name: str, release: str) -> str:
    """What real Slurm answers today."""
    with Campus(members(release, release), keeper=release, clients=release) as campus:
        return play(name, campus, release)


if __name__ == "__main__":
    for story in sys.argv[1:]:
        for each in (OLDER, NEWER):
            golden(story, each).write_text(real(story, each))

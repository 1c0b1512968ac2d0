"""What is typed at two clusters of a federation, and what two real ones make their commands print.

A file in `stories` is as those of tests/accounting/story.py, and is typed at alpha; besides:

    beta> COMMAND      typed at beta
    aside COMMAND      not looked at
    fall               where alpha has three controllers, the one that leads is killed
    stop NAME          that cluster's controllers are ended; `start NAME` starts them again

`python -m tests.federation.story NAME [RELEASE]` records `golden/NAME.RELEASE` from real Slurm.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

from tests.accounting.story import commands_in, on_a_terminal
from tests.clusters.campus import NEWER, OLDER, Campus, Member

HERE = Path(__file__).parent
TOOLS = """
S() { name=$1; shift; sbatch --parsable -J $name -o /dev/null "$@" > $name; }
Q() { squeue -h -a --sibling -t all -O cluster:7,name:7,state:13,siblingsactive:12,siblingsviable:12 | sort; }
"""
"""S submits a job and keeps its id; Q lists all records."""
WAITS = "until [ -e {0}.go ]; do sleep 0.2; done"
"""What `W NAME` stands for in a job."""
_ID = re.compile(r"\b\d{8,9}\b")


def members(alpha: str, beta: str, controllers: int = 1) -> list[Member]:
    """The clusters of all stories, by what they run; `controllers` are alpha's."""
    return [Member("alpha", alpha, controllers), Member("beta", beta)]


def play(name: str, campus: Campus) -> str:
    """What a terminal would show."""
    shown = fallen = ""
    for user, line in commands_in(HERE / "stories" / name, campus.clients):
        at = "beta" if line.startswith("beta> ") else "alpha"
        command = re.sub(r"\bW (\w+)", lambda found: WAITS.format(found[1]), line.removeprefix("beta> "))
        match command.partition(" ")[::2]:
            case "until", condition:
                _wait(campus, condition, shown)
            case "aside", rest:
                campus.does(rest)
            case "fall", _:
                if campus.members["alpha"].controllers > 1:
                    campus.kill(fallen := campus.leader_of("alpha"))
            case "stop", cluster:
                for each in set(campus.members[cluster].controller_names) - {fallen}:
                    campus.kill(each, "TERM")
            case "start", cluster:
                for each in campus.members[cluster].controller_names:
                    campus.start(each)
            case _:
                done = campus.tries(TOOLS + command, user or "root", at=at)
                shown += on_a_terminal(user, line, done)
    return _ID.sub(lambda found: f"ID_OF_{('ALPHA', 'BETA')[(int(found[0]) >> 26) - 1]}", shown)


def _wait(campus: Campus, condition: str, shown: str) -> None:
    """A slurmctld looks at what its siblings wait for every 30 s."""
    if campus.tries(f"{TOOLS}until {{ {condition}; }} 2>/dev/null; do sleep 0.5; done", timeout_s=90).exit:
        raise AssertionError(f"{shown}\nnever: {condition}\n{campus.tries(TOOLS + 'Q').stdout}\n{campus.logs()}")


def golden(name: str, release: str) -> Path:
    """Where real Slurm's answers are kept."""
    return HERE / "golden" / f"{name}.{release}"


def real(name: str, release: str) -> str:
    """What real Slurm answers today."""
    with Campus(members(release, release), keeper=release, clients=release) as campus:
        return play(name, campus)


if __name__ == "__main__":
    for each in sys.argv[2:] or (OLDER, NEWER):
        golden(sys.argv[1], each).write_text(real(sys.argv[1], each))

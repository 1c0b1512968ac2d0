"""What is typed at Slurm's accounting commands, and what real slurmdbd and slurmctld make them print.

A file in `stories` has a command of root on each line, of another user behind `alice: `; besides:

    conf KEY=VALUE     a line of slurm.conf; `conf FILE`: all lines of a file beside `stories`
    @24.11 ...         only with that release; `@24.11+`: from it on
    until COMMAND      wait for it to succeed
    past               a controller reports what `past.py` has

`python -m tests.accounting.story NAME...` records `golden/NAME.RELEASE` from real Slurm.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.accounting.office import Cast, Office
from tests.slurm.cluster import ALL_RELEASES
from tests.slurm.sandbox import Outcome

HERE = Path(__file__).parent
WITH_JOBS = ("jobs", "enforced")
"""These need a controller and nodes."""
_HUNG_UP = "response to message type: DBD_FINI"
"""slurmdbd 26.05 hangs up on whom it has refused something."""
_LINE = re.compile(r"(?:@(\S+) )?(?:(alice|bob): )?(.*)")


def conf_in(story: Path) -> tuple[str, ...]:
    """Its lines of slurm.conf."""
    named = (line[5:] for line in story.read_text().splitlines() if line.startswith("conf "))
    texts = (each if "=" in each else (story.parents[1] / each).read_text() for each in named)
    return tuple(line for text in texts for line in text.splitlines())


def commands_in(story: Path, release: str) -> Iterator[tuple[str, str]]:
    """Who types what; root has no name."""
    for line in story.read_text().splitlines():
        only, user, command = _LINE.fullmatch(line).groups()
        is_meant = only in (None, release) or (only.endswith("+") and release >= only[:-1])
        if is_meant and command and not command.startswith(("conf ", "#")):
            yield user or "", command


def on_a_terminal(user: str, command: str, done: Outcome) -> str:
    """A command and what came of it."""
    errors = (f"! {each}" for each in done.stderr.splitlines() if not each.endswith(_HUNG_UP))
    shown = [f"{user}$ {command}", *done.stdout.splitlines(), *errors, *([f"[{done.exit}]"] if done.exit else [])]
    return "".join(f"{line.rstrip()}\n" for line in shown)


def office_for(name: str, cast: Cast, release: str) -> Office:
    """One that is configured as the story wants it."""
    return Office(cast, release, conf_in(HERE / "stories" / name))


def play(name: str, office: Office) -> str:
    """What a terminal would show."""
    shown = ""
    for user, command in commands_in(HERE / "stories" / name, office.release):
        if command == "past":
            office.does(f"python -m tests.accounting.past {office.release}", host=True)
        elif command.startswith("until "):
            office.until(command.removeprefix("until "))
        else:
            shown += on_a_terminal(user, command, office.tries(command, user or "root"))
    return shown


def golden(name: str, release: str) -> Path:
    """Where real Slurm's answers are kept."""
    return HERE / "golden" / f"{name}.{release}"


def real(name: str, release: str) -> str:
    """What real Slurm answers today."""
    with office_for(name, Cast("slurmdbd", "mariadb", "slurmctld" * (name in WITH_JOBS), "slurmd"), release) as office:
        return play(name, office)


if __name__ == "__main__":
    for story in sys.argv[1:]:
        for each in ALL_RELEASES:
            golden(story, each).write_text(real(story, each))

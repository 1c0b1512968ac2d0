"""Stories: what is typed at a cluster, written as it is typed.

A file `scenarios/*.story` holds stories of one area. A line `## name` begins one; options stand behind the name in
brackets: `fresh` (has a cluster of its own), `24.11` or other releases (only those), `thorough` (not every day).
Lines `conf KEY=VALUE` before the first story are added to the slurm.conf of its file's cluster. A line
`nodes slurmd flurmd` names the node daemons under FLURM's controller: the first for every day, all for tests/steps.
Inside a story:

    file alice job.sh               the indented lines that follow become /mnt/alice/job.sh
    A = alice: sbatch job.sh        a shell command of alice; A is the first job id that it printed, $A in later lines
    root: scontrol hold $A          the command's stdout, stderr and exit status are compared
    @22.05 alice: ...               only with clients of that release
    wait $A RUNNING [Reason]        until squeue shows every record of the job so
    until TEXT in alice: cmd        until the output of cmd contains TEXT
    hide PATTERN                    the pattern's groups differ from run to run in this story
    # comment

`run` plays a story and cleans the cluster up; the result compares equal with what another cluster answered if the
clusters behave the same.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from tests.slurm.cluster import ALL_RELEASES, Cluster
from tests.slurm.normalise import JOB_ID, base_of, normalise
from tests.slurm.sandbox import Outcome

SCENARIOS = Path(__file__).parent / "scenarios"
WAIT_S = 75.0
"""Longer than twice the 30 s from one look of a real slurmctld's backfill at its queue to the next."""
_COMMAND = re.compile(r"(?:(?P<name>[A-Z]\w*) = )?(?P<user>root|alice|bob): (?P<command>.*)")
_UNTIL = re.compile(r"until (?P<text>.+?) in (?P<user>root|alice|bob): (?P<command>.*)")
_CLEAN_UP = """
scancel -u root; scancel -u alice; scancel -u bob
for i in $(seq 200); do [ -z "$(squeue -h)" ] && break; sleep 0.05; done
[ "$(sinfo -h -p debug -o %T)" = idle ] || scontrol update nodename=n[1-4] state=resume 2>/dev/null
for p in debug:up long:up down:down drained:drain; do
    sinfo -h -o '%R:%a' | grep -q "^$p$" || scontrol update partitionname=${p%:*} state=${p#*:}
done
for i in $(seq 200); do [ "$(sinfo -h -p debug -o %T)" = idle ] && break; sleep 0.1; done
rm -rf /mnt/alice/* /mnt/bob/* /mnt/root/*
"""


class StoryStuck(Exception):
    """A wait came to its deadline; the text tells what was seen last and what was played so far."""


@dataclass(frozen=True)
class Story:
    """One story: its name, its options, its lines without comments."""

    name: str
    options: frozenset[str]
    lines: tuple[str, ...]
    conf: tuple[str, ...] = ()
    """Lines that its cluster's slurm.conf has beside those of all."""
    nodes: tuple[str, ...] = ("flurmd",)
    """The node daemons with which it is played under FLURM's controller."""

    @property
    def slurmd(self) -> bool:
        """Whether the first of them is Slurm's."""
        return self.nodes[0] == "slurmd"

    def belongs_to(self, release: str) -> bool:
        """Whether it is played with clients of `release`."""
        return release in (self.options & {*ALL_RELEASES} or ALL_RELEASES)


@dataclass(frozen=True)
class Step:
    """One command as typed (with `$A` unexpanded), and what it gave, normalised."""

    user: str
    command: str
    stdout: str
    stderr: str
    exit: int

    def as_text(self) -> str:
        """The way a terminal would show it."""
        shown = [f"{self.user}$ {self.command}", *self.stdout.split("\n"), *(f"! {e}" for e in self.stderr.split("\n"))]
        return "\n".join(line for line in shown if line not in ("", "! ")) + f"\n[exit {self.exit}]\n"


@dataclass
class _Play:
    cluster: Cluster
    story: Story
    names: dict[str, str] = field(default_factory=dict)
    hidden: list[str] = field(default_factory=list)
    typed: list[tuple[str, str, Outcome]] = field(default_factory=list)

    def expand(self, text: str) -> str:
        """`$A` and `${A}` replaced by the job id it stands for; other dollars are the shell's."""
        return re.sub(r"\$(?:(\w+)|\{(\w+)\})", lambda found: self.names.get(found[1] or found[2], found[0]), text)

    def steps(self) -> list[Step]:
        """What was typed and answered so far, normalised."""
        base = min(map(int, self.names.values()), default=0) or base_of(
            [text for _, _, outcome in self.typed for text in (outcome.stdout, outcome.stderr)]
        )
        return [
            Step(user, command, normalise(o.stdout, base, self.hidden), normalise(o.stderr, base, self.hidden), o.exit)
            for user, command, o in self.typed
        ]


def stories() -> list[Story]:
    """All stories of all files, in order, those of one cluster together; those with a cluster of their own last."""
    found = [story for path in sorted(SCENARIOS.glob("*.story")) for story in parse(path.read_text(), path.stem)]
    names = [story.name for story in found]
    assert len(names) == len(set(names)), f"two stories have one name: {sorted(n for n in names if names.count(n) > 1)}"
    return sorted(found, key=lambda story: ("fresh" in story.options, story.conf, story.slurmd))


def parse(text: str, area: str) -> list[Story]:
    """The stories of one file; their names begin with the area."""
    found: list[Story] = []
    head, *parts = re.split(r"^## ", text, flags=re.MULTILINE)
    conf = tuple(line.removeprefix("conf ") for line in head.splitlines() if line.startswith("conf "))
    nodes = next((tuple(line.split()[1:]) for line in head.splitlines() if line.startswith("nodes ")), Story.nodes)
    for part in parts:
        title, *lines = part.split("\n")
        heading = re.fullmatch(r"(\w+)(?: \[(.*)\])?", title.strip())
        assert heading, f"not a heading: {title!r}"
        kept = tuple(line for line in lines if line.strip() and not line.startswith("#"))
        found.append(Story(f"{area}-{heading[1]}", frozenset((heading[2] or "").split()), kept, conf, nodes))
    return found


def run(story: Story, cluster: Cluster) -> list[Step]:
    """Play a story on a cluster, then cancel all jobs and put nodes and partitions back; raises StoryStuck."""
    play = _Play(cluster, story)
    try:
        lines = list(story.lines)
        while lines:
            _play_line(play, lines)
    finally:
        if "fresh" not in story.options:
            cluster.aside(_CLEAN_UP)
    return play.steps()


def _play_line(play: _Play, lines: list[str]) -> None:
    line = lines.pop(0)
    if line.startswith("@"):
        release, line = line[1:].split(" ", 1)
        if release != play.cluster.release:
            return
    if found := _COMMAND.fullmatch(line):
        outcome = play.cluster.client(play.expand(found["command"]), found["user"])
        play.typed.append((found["user"], found["command"], outcome))
        if found["name"]:
            job_id = JOB_ID.search(outcome.stdout)
            if job_id is None:
                raise StoryStuck(_told(play, f"no job id was printed for {found['name']}"))
            play.names[found["name"]] = job_id[0]
    elif line.startswith("file "):
        _, user, name = line.split()
        content = []
        while lines and lines[0].startswith("    "):
            content.append(lines.pop(0)[4:])
        play.cluster.sandbox.write(f"/mnt/{user}/{name}", "\n".join(content) + "\n", user, 0o755)
    elif line.startswith("wait "):
        job, state, *reason = play.expand(line).split()[1:]
        _wait_for_job(play, job, state, reason[0] if reason else None)
    elif found := _UNTIL.fullmatch(line):
        command = play.expand(found["command"])
        _poll(play, lambda: play.cluster.client(command, found["user"]), lambda seen: found["text"] in seen, line)
    elif line.startswith("hide "):
        play.hidden.append(line.removeprefix("hide "))
    else:
        raise ValueError(f"not a line of a story: {line!r} in {play.story.name}")


def _wait_for_job(play: _Play, job: str, state: str, reason: str | None) -> None:
    wanted = f"{state} {reason}" if reason else state

    def reached(seen: str) -> bool:
        records = seen.splitlines()
        return bool(records) and all(f"{record} ".startswith(f"{wanted} ") for record in records)

    command = f"squeue -h -r -t all -j {job} -o '%T %r' || true"
    _poll(play, lambda: play.cluster.aside(command), reached, f"wait {job} {wanted}")


def _poll(play: _Play, look: Callable[[], Outcome], reached: Callable[[str], bool], line: str) -> None:
    began_s = time.monotonic()
    while True:
        outcome = look()
        if reached(outcome.stdout):
            return
        if (waited_s := time.monotonic() - began_s) > WAIT_S:
            raise StoryStuck(_told(play, f"{line}: last seen {outcome.stdout.strip()!r} {outcome.stderr.strip()!r}"))
        time.sleep(min(0.03 + waited_s / 20, 0.25))  # each look starts programs


def _told(play: _Play, what: str) -> str:
    return f"{what}\nso far:\n" + "".join(step.as_text() for step in play.steps())

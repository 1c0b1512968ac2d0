"""Parser and runner for scenarios, which are scripted shell sessions on a cluster.

Each `scenarios/*.story` file holds the scenarios of one area. A line `## name` starts a scenario. Options follow the
name in brackets: `fresh` (use a dedicated cluster), releases such as `24.11` (run only with those) and `thorough` (skip
in the default run). Before the first scenario, `conf KEY=VALUE` lines extend the slurm.conf of the file's cluster, and
`nodes slurmd flurmd` lists the node daemons to use under FLURM's controller. The default run uses the first daemon; the
step tests use all of them.

A scenario consists of these lines:

    file alice job.sh               write the indented lines that follow to /mnt/alice/job.sh
    A = alice: sbatch job.sh        run a shell command as alice; $A becomes the first job ID that it printed
    root: scontrol hold $A          run a command; its stdout, stderr and exit status are compared
    @22.05 alice: ...               run the line only with clients of that release
    wait $A RUNNING [Reason]        wait until squeue shows every record of the job in that state
    until TEXT in alice: cmd        wait until the output of cmd contains TEXT
    hide PATTERN                    mask the pattern's groups, which vary between runs of this scenario
    # comment

`run_scenario` runs a scenario and resets the cluster. Clusters that behave the same give equal results.
"""

import re
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.slurm.cluster import ALL_RELEASES, SandboxCluster
from tests.support.slurm.normalise import JOB_ID, lowest_job_id, normalise
from tests.support.slurm.sandbox import CommandResult

SCENARIO_DIR = Path(__file__).parents[2] / "data/scenarios/slurm"
WAIT_TIMEOUT_S = 75.0
"""More than twice the 30 s backfill interval of a real slurmctld."""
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


class ScenarioStuckError(Exception):
    """A scenario cannot continue. The message has the last output and the transcript so far."""


@dataclass(frozen=True)
class Scenario:
    """A scripted shell session: its name, its options and its lines without comments."""

    name: str
    options: frozenset[str]
    lines: tuple[str, ...]
    conf: tuple[str, ...] = ()
    """Extra slurm.conf lines for the scenario's cluster."""
    nodes: tuple[str, ...] = ("flurmd",)
    """The node daemons to run the scenario with under FLURM's controller."""

    @property
    def uses_slurmd(self) -> bool:
        """Whether the scenario's default node daemon is Slurm's slurmd."""
        return self.nodes[0] == "slurmd"

    def applies_to(self, release: str) -> bool:
        """Return whether the scenario runs with the clients of `release`."""
        return release in (self.options & {*ALL_RELEASES} or ALL_RELEASES)


@dataclass(frozen=True)
class ScenarioStep:
    """A command as written (with `$A` unexpanded) and its normalised result."""

    user: str
    command: str
    stdout: str
    stderr: str
    exit: int

    def as_text(self) -> str:
        """Format the command and its result as a terminal transcript."""
        lines = [f"{self.user}$ {self.command}", *self.stdout.split("\n"), *(f"! {e}" for e in self.stderr.split("\n"))]
        return "\n".join(line for line in lines if line not in ("", "! ")) + f"\n[exit {self.exit}]\n"


@dataclass
class _Session:
    """The state of one run of a scenario."""

    cluster: SandboxCluster
    story: Scenario
    job_ids: dict[str, str] = field(default_factory=dict)
    hidden: list[str] = field(default_factory=list)
    history: list[tuple[str, str, CommandResult]] = field(default_factory=list)

    def expand(self, text: str) -> str:
        """Replace `$A` and `${A}` with the captured job IDs, leaving other variables to the shell."""
        return re.sub(r"\$(?:(\w+)|\{(\w+)\})", lambda match: self.job_ids.get(match[1] or match[2], match[0]), text)

    def steps(self) -> list[ScenarioStep]:
        """Return the commands run so far with their normalised results."""
        base = min(map(int, self.job_ids.values()), default=0) or lowest_job_id(
            [text for _, _, outcome in self.history for text in (outcome.stdout, outcome.stderr)]
        )
        return [
            ScenarioStep(
                user, command, normalise(o.stdout, base, self.hidden), normalise(o.stderr, base, self.hidden), o.exit
            )
            for user, command, o in self.history
        ]


def load_scenarios() -> list[Scenario]:
    """Load all scenarios, grouped by cluster configuration, with the `fresh` ones last."""
    loaded = [
        scenario
        for path in sorted(SCENARIO_DIR.glob("*.story"))
        for scenario in parse_scenarios(path.read_text(), path.stem)
    ]
    names = [scenario.name for scenario in loaded]
    assert len(names) == len(set(names)), f"duplicate scenario names: {sorted(n for n in names if names.count(n) > 1)}"
    return sorted(loaded, key=lambda scenario: ("fresh" in scenario.options, scenario.conf, scenario.uses_slurmd))


def parse_scenarios(text: str, area: str) -> list[Scenario]:
    """Parse the scenarios of one file, prefixing their names with `area`."""
    parsed: list[Scenario] = []
    head, *sections = re.split(r"^## ", text, flags=re.MULTILINE)
    conf = tuple(line.removeprefix("conf ") for line in head.splitlines() if line.startswith("conf "))
    nodes = next((tuple(line.split()[1:]) for line in head.splitlines() if line.startswith("nodes ")), Scenario.nodes)
    for section in sections:
        title, *lines = section.split("\n")
        heading = re.fullmatch(r"(\w+)(?: \[(.*)\])?", title.strip())
        assert heading, f"not a heading: {title!r}"
        body = tuple(line for line in lines if line.strip() and not line.startswith("#"))
        parsed.append(Scenario(f"{area}-{heading[1]}", frozenset((heading[2] or "").split()), body, conf, nodes))
    return parsed


def run_scenario(scenario: Scenario, cluster: SandboxCluster) -> list[ScenarioStep]:
    """Run a scenario, then cancel all jobs and reset the nodes and partitions.

    Raises ScenarioStuckError if a wait times out or an expected job ID is not printed.
    """
    session = _Session(cluster, scenario)
    try:
        lines = list(scenario.lines)
        while lines:
            _run_next_line(session, lines)
    finally:
        if "fresh" not in scenario.options:
            cluster.run_admin(_CLEAN_UP)
    return session.steps()


def _run_next_line(session: _Session, lines: list[str]) -> None:
    line = lines.pop(0)
    if line.startswith("@"):
        release, line = line[1:].split(" ", 1)
        if release != session.cluster.release:
            return
    if match := _COMMAND.fullmatch(line):
        outcome = session.cluster.client(session.expand(match["command"]), match["user"])
        session.history.append((match["user"], match["command"], outcome))
        if match["name"]:
            job_id = JOB_ID.search(outcome.stdout)
            if job_id is None:
                raise ScenarioStuckError(_append_transcript(session, f"no job id was printed for {match['name']}"))
            session.job_ids[match["name"]] = job_id[0]
    elif line.startswith("file "):
        _, user, name = line.split()
        content = []
        while lines and lines[0].startswith("    "):
            content.append(lines.pop(0)[4:])
        session.cluster.sandbox.write(f"/mnt/{user}/{name}", "\n".join(content) + "\n", user, 0o755)
    elif line.startswith("wait "):
        job, state, *reason = session.expand(line).split()[1:]
        _wait_for_job(session, job, state, reason[0] if reason else None)
    elif match := _UNTIL.fullmatch(line):
        command = session.expand(match["command"])
        _poll(
            session,
            lambda: session.cluster.client(command, match["user"]),
            lambda output: match["text"] in output,
            line,
        )
    elif line.startswith("hide "):
        session.hidden.append(line.removeprefix("hide "))
    else:
        raise ValueError(f"not a line of a story: {line!r} in {session.story.name}")


def _wait_for_job(session: _Session, job: str, state: str, reason: str | None) -> None:
    expected = f"{state} {reason}" if reason else state

    def has_reached_state(output: str) -> bool:
        records = output.splitlines()
        return bool(records) and all(f"{record} ".startswith(f"{expected} ") for record in records)

    command = f"squeue -h -r -t all -j {job} -o '%T %r' || true"
    _poll(session, lambda: session.cluster.run_admin(command), has_reached_state, f"wait {job} {expected}")


def _poll(session: _Session, probe: Callable[[], CommandResult], is_done: Callable[[str], bool], line: str) -> None:
    start_s = time.monotonic()
    while True:
        outcome = probe()
        if is_done(outcome.stdout):
            return
        if (waited_s := time.monotonic() - start_s) > WAIT_TIMEOUT_S:
            raise ScenarioStuckError(
                _append_transcript(session, f"{line}: last seen {outcome.stdout.strip()!r} {outcome.stderr.strip()!r}")
            )
        time.sleep(min(0.03 + waited_s / 20, 0.25))  # Back off, because each probe starts processes.


def _append_transcript(session: _Session, message: str) -> str:
    return f"{message}\nso far:\n" + "".join(step.as_text() for step in session.steps())

"""Scripted scenarios for Slurm's accounting commands, with output recorded from slurmdbd and slurmctld.

Each line of a scenario file is a command. It runs as root unless it has a prefix such as `alice: `. Other lines:

    conf KEY=VALUE     a slurm.conf line; `conf FILE` includes a file next to the scenario directory
    @24.11 ...         run only with that release; `24.11+` means that release or later
    until COMMAND      wait for the command to succeed
    past               report the sample history

`python -m tests.support.accounting.scenarios NAME...` records `golden/NAME.RELEASE` from real Slurm.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.support.accounting.sandbox import AccountingSandbox, Deployment
from tests.support.slurm.cluster import ALL_RELEASES
from tests.support.slurm.sandbox import CommandResult

SCENARIO_DIR = Path(__file__).parents[2] / "data/scenarios/accounting"
SCENARIOS_WITH_JOBS = ("jobs", "enforced")
"""Scenarios that need a controller and nodes."""
_DISCONNECT_MESSAGE = "response to message type: DBD_FINI"
"""slurmdbd 26.05 disconnects a client after rejecting one of its requests."""
_LINE = re.compile(r"(?:@(\S+) )?(?:(alice|bob): )?(.*)")


def read_scenario_conf(scenario: Path) -> tuple[str, ...]:
    """Return the slurm.conf lines of a scenario."""
    entries = (line[5:] for line in scenario.read_text().splitlines() if line.startswith("conf "))
    texts = (entry if "=" in entry else (scenario.parent / entry).read_text() for entry in entries)
    return tuple(line for text in texts for line in text.splitlines())


def read_scenario_commands(scenario: Path, release: str) -> Iterator[tuple[str, str]]:
    """Yield (user, command) for each line that applies to `release`. The user is empty for root."""
    for line in scenario.read_text().splitlines():
        selector, user, command = _LINE.fullmatch(line).groups()
        applies = selector in (None, release) or (selector.endswith("+") and release >= selector[:-1])
        if applies and command and not command.startswith(("conf ", "#")):
            yield user or "", command


def format_transcript(user: str, command: str, result: CommandResult) -> str:
    """Format a command with its stdout, stderr and exit code as a transcript entry."""
    errors = (f"! {error}" for error in result.stderr.splitlines() if not error.endswith(_DISCONNECT_MESSAGE))
    lines = [f"{user}$ {command}", *result.stdout.splitlines(), *errors, *([f"[{result.exit}]"] if result.exit else [])]
    return "".join(f"{line.rstrip()}\n" for line in lines)


def sandbox_for(name: str, deployment: Deployment, release: str) -> AccountingSandbox:
    """Start a sandbox with the configuration of the named scenario."""
    return AccountingSandbox(deployment, release, read_scenario_conf(SCENARIO_DIR / name))


def run_scenario(name: str, sandbox: AccountingSandbox) -> str:
    """Run a scenario and return its transcript."""
    transcript = ""
    for user, command in read_scenario_commands(SCENARIO_DIR / name, sandbox.release):
        if command == "past":
            sandbox.check_output(f"python -m tests.support.accounting.sample_history {sandbox.release}", host=True)
        elif command.startswith("until "):
            sandbox.wait_until(command.removeprefix("until "))
        else:
            transcript += format_transcript(user, command, sandbox.try_run(command, user or "root"))
    return transcript


def golden_path(name: str, release: str) -> Path:
    """Return the path of the transcript recorded from real Slurm."""
    return SCENARIO_DIR / "golden" / f"{name}.{release}"


def run_on_slurm(name: str, release: str) -> str:
    """Run a scenario against real Slurm and return its transcript."""
    with sandbox_for(
        name, Deployment("slurmdbd", "mariadb", "slurmctld" * (name in SCENARIOS_WITH_JOBS), "slurmd"), release
    ) as sandbox:
        return run_scenario(name, sandbox)


if __name__ == "__main__":
    for scenario_name in sys.argv[1:]:
        for release_name in ALL_RELEASES:
            golden_path(scenario_name, release_name).write_text(run_on_slurm(scenario_name, release_name))

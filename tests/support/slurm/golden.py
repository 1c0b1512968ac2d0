"""Golden files: the output of each Slurm release for each scenario, one JSON file per scenario."""

import json
from pathlib import Path

from tests.support.slurm.scenarios import Scenario, ScenarioStep

DIRECTORY = Path(__file__).parents[2] / "data/scenarios/slurm/golden"


def path(release: str, scenario: Scenario) -> Path:
    """Return the path of a scenario's golden file."""
    return DIRECTORY / release / f"{scenario.name}.json"


def save(release: str, scenario: Scenario, steps: list[ScenarioStep]) -> None:
    """Write a golden file. Output is stored as lists of lines to keep diffs readable."""
    records = [
        {
            "user": step.user,
            "command": step.command,
            "stdout": step.stdout.split("\n"),
            "stderr": step.stderr.split("\n"),
            "exit": step.exit,
        }
        for step in steps
    ]
    target = path(release, scenario)
    target.parent.mkdir(parents=True, exist_ok=True)
    target.write_text(json.dumps({"story": scenario.name, "release": release, "steps": records}, indent=1) + "\n")


def load(release: str, scenario: Scenario) -> list[ScenarioStep]:
    """Return the steps in a golden file. Raises FileNotFoundError if it was never recorded."""
    records = json.loads(path(release, scenario).read_text())["steps"]
    return [
        ScenarioStep(r["user"], r["command"], "\n".join(r["stdout"]), "\n".join(r["stderr"]), r["exit"])
        for r in records
    ]

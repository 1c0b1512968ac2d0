"""Runs the programs in examples/ as their README says."""

import subprocess
import sys
from pathlib import Path

from tests.thorough import thorough_only

ROOT = Path(__file__).parents[3]


def run_example(name):
    assert f"`python examples/{name}`" in (ROOT / "examples/README.md").read_text()
    result = subprocess.run([sys.executable, f"examples/{name}"], cwd=ROOT, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout.splitlines()


def test_supervised_pykka_application_recovers_from_a_crash():
    assert run_example("supervised_pykka.py") == [
        "sold 3, 7 left",
        "stock exited: ValueError: cannot take 100 of 7 items",
        "shop exited: shutdown",
        "sold 1, 9 left",
    ]


@thorough_only
def test_reloaded_scheduler_plugin_changes_the_order_of_jobs():
    before, reloaded, after = run_example("scheduler_plugin/live_reload.py")
    assert "site_policy was loaded from" in reloaded
    assert (before, after) == ("before the reload: 10, 20, 30", "after the reload: 30, 20, 10")


@thorough_only
def test_python_api_example_runs_its_jobs():
    assert run_example("python_api.py") == [
        "trained with rate 0.1",
        "trained with rate 0.5",
        "report written",
        "exit code: 3",
        "squares: [0, 1, 4, 9, 16]",
    ]

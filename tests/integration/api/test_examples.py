"""Runs the programs in examples/ as their README says."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.transcripts import parse_examples, read_section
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


@thorough_only
@pytest.mark.timeout(400)
def test_resume_demo_prints_the_excerpt_in_the_readme():
    (example,) = parse_examples(read_section("examples/README.md", "Losing a machine"))
    assert re.search(
        f"(?m)^{example.commands.split()[1]}:.*\n.* examples/resume/demo.py$", (ROOT / "Makefile").read_text()
    )
    output, varying = "\n".join([*run_example("resume/demo.py"), ""]), re.compile(r"\d+ seconds|after epoch [1-3]")
    for part in example.output.split("...\n"):
        assert varying.sub("N", part) in varying.sub("N", output)

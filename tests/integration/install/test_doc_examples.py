"""The commands of the README and the tutorial run as written, and print the output that those pages show."""

import os
import pwd
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.controller.in_process import write_config
from tests.support.transcripts import ROOT, Example, parse_examples, read_section
from tests.thorough import thorough_only

pytestmark = pytest.mark.timeout(300)


class Shell:
    """A shell that runs examples in an empty home directory, with a cluster configured on free ports."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.environment = os.environ | {
            "HOME": str(home),
            "PATH": f"{Path(sys.executable).parent}:{os.defpath}",
            "FLURM_CONF": str(write_config(home, embedded_node=True)),
        }

    def run(self, commands: str) -> str:
        result = subprocess.run(
            ["bash", "-ec", commands], cwd=self.home, env=self.environment, text=True, check=False,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip
        assert result.returncode == 0, f"{commands}\n{result.stdout}"
        return result.stdout

    def check(self, example: Example) -> None:
        """Run an example and compare its output with the documented output, if there is any."""
        output = [line.rstrip() for line in self.run(example.commands).splitlines()]
        if example.output is not None:
            user = pwd.getpwuid(os.getuid()).pw_name
            assert output == example.output.replace("    demo ", f"{user:>8.8} ").splitlines(), example.commands


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    shell = Shell(tmp_path)
    yield shell
    shell.run("flurm stop || true")  # The examples have already stopped the cluster unless one of them failed.


def test_readme_quick_start(shell):
    (quick_start,) = parse_examples(read_section("README.md", "Installation"))
    # test_readme.py also runs the installation commands, on bare systems.
    _, after_installation = quick_start.commands.split("pipx install --python python3.15 .\n")
    assert shell.run(after_installation).endswith("\nHello FLURM\n")
    assert shell.run("flurm stop") == "stopped\n"


def test_readme_takes_the_commands_for_a_lab_from_the_tested_tutorials():
    command = re.compile(r"^(?:\w+@\w+)?[#$] (flurm .*)", re.M)
    commands = command.findall(read_section("README.md", "A GPU lab"))
    pages = "getting-started/cluster.md", "user-guide/laptop.md", "user-guide/experiments.md"
    tested = {line for page in pages for line in command.findall((ROOT / "docs" / page).read_text())}
    assert len(commands) > 5 and set(commands) <= tested


@thorough_only
def test_first_jobs_tutorial(shell):
    for example in parse_examples((ROOT / "docs/getting-started/first-jobs.md").read_text()):
        shell.check(example)
    assert (shell.home / "slurm-2.out").read_text() == "Job 2 is called hello\n"


@thorough_only
def test_array_example_of_the_batch_job_guide(shell):
    (example,) = parse_examples(read_section("docs/user-guide/batch-jobs.md", "Job arrays and dependencies"))
    shell.run("flurm start")
    output = [line for line in shell.run(example.commands).splitlines() if not line.startswith("flurm: ")]
    assert output == ["finished", "input 1", "input 2", "input 3", "input 4"]

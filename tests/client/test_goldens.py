"""FLURM's commands print for a real slurmctld what Slurm's print: the stories of tests/slurm, typed with ours.

The default run plays a few of them; `make thorough` plays all (ten minutes).
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from tests.client.own_commands import OwnCommands, python_for_everybody
from tests.slurm import golden
from tests.slurm.record import difference
from tests.slurm.story import Step, Story, run, stories
from tests.thorough import THOROUGH, thorough_only

OURS_DIFFERS = {
    "sbatch-an_empty_partition_is_refused": "ours takes the default one, as 26.05 does",
    "sbatch-version": "our version is our own",
    "scontrol-errors_of_the_command_line": "so is scontrol's",
    "scontrol-reservations_licenses_and_more_that_are_empty": "and again",
    "squeue-steps_of_a_job": "22.05 finds no step named .batch, we do",
}
UNSAID = re.compile(
    r"_fork_command: |.*Job step aborted.*\n"
    r"|srun: (.*Terminat(ed|ing) StepId|Warning: can't run 1 processes on 2).*\n|HASH_VAL .*\n"
)
"""Names of Slurm's functions; that a step was ended, beside how; a warning about nodes that nobody asked for;
whether the hashes of two slurm.conf agree, which ours does not reckon."""
SAID_LATER = re.compile(r"salloc: Nodes \S+ are ready for job\n")
"""22.05 says it only after a wait; ours always, as later releases do (tests/steps/test_awaited_lines.py)."""
LATER = ",ExcNodes:"
"""A column that 22.05 complains of and ours shows, as later releases do (test_newer_options.py)."""
LATER_AMONG_OTHERS = " %S %i "
"""The same of sinfo's, which is empty here; the columns beside it are compared."""
ANY_OF_THEM = "sbatch -N 1 -w n1,n2 "
"""22.05 refuses it; ours takes one of the two, as later releases do."""
IN_THE_DEFAULT_RUN = {
    "alloc-salloc",
    "refusal-bad_partition",
    "sbatch-wrap_runs_and_writes_its_output",
    "squeue-default_and_long",
}
CASES = [
    story
    for story in stories()
    if story.belongs_to("22.05")
    and "fresh" not in story.options
    and story.name not in OURS_DIFFERS
    and (THOROUGH or story.name in IN_THE_DEFAULT_RUN)
]


def compared(step: Step) -> Step:
    """An answer without what our srun and salloc say otherwise, or not at all."""
    if LATER in step.command:
        return replace(step, stdout="", stderr="")
    if ANY_OF_THEM in step.command:
        return replace(step, stdout="", stderr="", exit=0)
    if LATER_AMONG_OTHERS in step.command:
        return replace(step, stdout=re.sub("%i|RESERVATION", "", step.stdout), stderr="")
    stdout, stderr = (UNSAID.sub("", SAID_LATER.sub("", each)) for each in (step.stdout, step.stderr))
    return replace(step, stdout=stdout, stderr=stderr)


def why_not() -> str | None:
    """Why this cannot run here; None where it can."""
    if os.geteuid() != 0:
        return "namespaces and users of their own need root"
    for program in ("slurmctld", "slurmd", "munged", "unshare", "nsenter", "ip"):
        if shutil.which(program) is None:
            return f"{program} is not installed"
    return None if python_for_everybody() else "no python that ordinary users may run"


@pytest.fixture(scope="module")
def cluster_with() -> Iterator[Callable[[tuple[str, ...]], OwnCommands]]:
    """The cluster that has these lines in its slurm.conf; one is up at a time."""
    if reason := why_not():
        pytest.skip(reason)
    up: dict[tuple[str, ...], OwnCommands] = {}

    def close() -> None:
        while up:
            up.popitem()[1].close()

    def found(conf: tuple[str, ...]) -> OwnCommands:
        if conf not in up:
            close()
            up[conf] = OwnCommands("22.05", conf)
        return up[conf]

    yield found
    close()


def play(story: Story, cluster: OwnCommands) -> None:
    """Fail where our commands say anything else than was recorded."""
    expected, seen = golden.load("22.05", story), run(story, cluster)
    if diff := difference([*map(compared, expected)], [*map(compared, seen)]):
        pytest.fail(f"{story.name}:\n{diff}", pytrace=False)


@pytest.mark.slurm
@pytest.mark.parametrize("story", [story for story in CASES if len(story.nodes) == 1], ids=lambda story: story.name)
def test_our_commands_say_what_slurms_say(story, cluster_with):
    play(story, cluster_with(story.conf))


@pytest.mark.slurm
class TestSteps:
    """Apart from the others, for another worker to take them."""

    @pytest.mark.parametrize("story", [story for story in CASES if len(story.nodes) > 1], ids=lambda story: story.name)
    @thorough_only
    def test_our_commands_say_what_slurms_say(self, story, cluster_with):
        play(story, cluster_with(story.conf))

"""The Slurm scenarios, run with FLURM's commands against a real slurmctld and compared with the golden files.

Each runs with fresh processes and through the native launcher. The default run includes a few scenarios;
`make thorough` runs all of them.
"""

import os
import re
import shutil
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from tests.support.client.flurm_client_cluster import FlurmClientCluster, find_public_python
from tests.support.client.launchers import MODES
from tests.support.slurm import golden
from tests.support.slurm.record_goldens import diff_transcripts
from tests.support.slurm.scenarios import Scenario, ScenarioStep, load_scenarios, run_scenario
from tests.thorough import THOROUGH, thorough_only

EXCLUDED_SCENARIOS = {
    "sbatch-an_empty_partition_is_refused": "FLURM uses the default partition, as 26.05 does",
    "sbatch-version": "FLURM's sbatch prints its own version",
    "scontrol-errors_of_the_command_line": "FLURM's scontrol prints its own version",
    "scontrol-reservations_licenses_and_more_that_are_empty": "FLURM's scontrol prints its own version",
    "squeue-steps_of_a_job": "FLURM finds the step named .batch; 22.05 does not",
}
SLURM_ONLY_OUTPUT = re.compile(
    r"_fork_command: |.*Job step aborted.*\n"
    r"|srun: (.*Terminat(ed|ing) StepId|Warning: can't run 1 processes on 2).*\n|HASH_VAL .*\n"
)
"""Output that FLURM omits: names of Slurm's functions, redundant step termination notices, a warning about nodes that
were not requested, and the slurm.conf hash check, which FLURM does not compute.
"""
NODES_READY_LINE = re.compile(r"salloc: Nodes \S+ are ready for job\n")
"""22.05 prints this only after waiting.

FLURM always does, like later releases (see `tests.integration.steps.test_progress_messages`).
"""
NEWER_COLUMN = ",ExcNodes:"
"""A column that 22.05 rejects and FLURM shows, like later releases (see test_newer_options.py)."""
NEWER_SINFO_COLUMN = " %S %i "
"""An sinfo column that 22.05 rejects. It is empty here; the other columns are still compared."""
EXCESS_NODELIST = "sbatch -N 1 -w n1,n2 "
"""22.05 rejects this. FLURM picks one of the two nodes, like later releases."""
DEFAULT_SCENARIOS = {
    "alloc-salloc",
    "refusal-bad_partition",
    "sbatch-wrap_runs_and_writes_its_output",
    "squeue-default_and_long",
}
CASES = [
    scenario
    for scenario in load_scenarios()
    if scenario.applies_to("22.05")
    and "fresh" not in scenario.options
    and scenario.name not in EXCLUDED_SCENARIOS
    and (THOROUGH or scenario.name in DEFAULT_SCENARIOS)
]


def mask_known_differences(step: ScenarioStep) -> ScenarioStep:
    """Return the step without the output in which FLURM's commands are known to differ from 22.05."""
    if NEWER_COLUMN in step.command:
        return replace(step, stdout="", stderr="")
    if EXCESS_NODELIST in step.command:
        return replace(step, stdout="", stderr="", exit=0)
    if NEWER_SINFO_COLUMN in step.command:
        return replace(step, stdout=re.sub("%i|RESERVATION", "", step.stdout), stderr="")
    stdout, stderr = (SLURM_ONLY_OUTPUT.sub("", NODES_READY_LINE.sub("", text)) for text in (step.stdout, step.stderr))
    return replace(step, stdout=stdout, stderr=stderr)


def skip_reason() -> str | None:
    """Return why these tests cannot run on this host, or None if they can."""
    if os.geteuid() != 0:
        return "needs root to create namespaces and users"
    for program in ("slurmctld", "slurmd", "munged", "unshare", "nsenter", "ip"):
        if shutil.which(program) is None:
            return f"{program} is not installed"
    return None if find_public_python() else "needs a Python that unprivileged users can run"


@pytest.fixture(scope="module", params=MODES)
def cluster_with(request) -> Iterator[Callable[[tuple[str, ...]], FlurmClientCluster]]:
    """Provide a function that returns a cluster with given slurm.conf lines. One cluster runs at a time."""
    if reason := skip_reason():
        pytest.skip(reason)
    running: dict[tuple[str, ...], FlurmClientCluster] = {}

    def close() -> None:
        while running:
            running.popitem()[1].close()

    def get_cluster(conf: tuple[str, ...]) -> FlurmClientCluster:
        if conf not in running:
            close()
            running[conf] = FlurmClientCluster("22.05", conf, is_warm=request.param == "warm")
        return running[conf]

    yield get_cluster
    close()


def assert_matches_golden(scenario: Scenario, cluster: FlurmClientCluster) -> None:
    """Run a scenario with FLURM's commands and fail if the output differs from the golden file."""
    expected, actual = golden.load("22.05", scenario), run_scenario(scenario, cluster)
    if diff := diff_transcripts([*map(mask_known_differences, expected)], [*map(mask_known_differences, actual)]):
        pytest.fail(f"{scenario.name}:\n{diff}", pytrace=False)


@pytest.mark.slurm
@pytest.mark.parametrize(
    "scenario", [scenario for scenario in CASES if len(scenario.nodes) == 1], ids=lambda scenario: scenario.name
)
def test_flurm_commands_match_slurm_output(scenario, cluster_with):
    assert_matches_golden(scenario, cluster_with(scenario.conf))


@pytest.mark.slurm
class TestSteps:
    """The step scenarios, in a separate class so that another worker can run them."""

    @pytest.mark.parametrize(
        "scenario", [scenario for scenario in CASES if len(scenario.nodes) > 1], ids=lambda scenario: scenario.name
    )
    @thorough_only
    def test_flurm_commands_match_slurm_output(self, scenario, cluster_with):
        assert_matches_golden(scenario, cluster_with(scenario.conf))

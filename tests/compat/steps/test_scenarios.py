"""The step scenarios: on flurmd with the clients of every release, and on slurmd with rotating releases."""

from dataclasses import replace

import pytest

from tests.support.slurm.cluster import ALL_RELEASES
from tests.support.slurm.scenario_checks import (
    assert_scenario_matches_golden,
    clusters,  # noqa: F401 a fixture
)
from tests.support.slurm.scenarios import load_scenarios
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

REWORDED_IN_26_05 = (
    "srun-ends",
    "srun-steps_are_seen_and_cancelled",
    "steps-in_a_batch_job",
    "attended-a_step_whose_time_is_up",
    "interactive-the_shell_is_on_the_first_node_and_takes_nothing",
)
"""Scenarios with messages that slurmd 26.05 words differently from older releases and from flurmd."""
ON_EVERY_SLURMD = ("stepmgr-steps_run_as_ever", "attended-in_a_terminal", "step_parts-run_as_one")
"""Scenarios in which slurmd does much of the work itself, and differently in each release."""
STEP_SCENARIOS = [scenario for scenario in load_scenarios() if len(scenario.nodes) > 1]


def releases_for(scenario, daemon):
    """Return the releases with which a scenario runs on the given node daemon."""
    applicable = [release for release in ALL_RELEASES if scenario.applies_to(release)]
    if scenario.name in REWORDED_IN_26_05:
        return ["26.05"] if daemon == "slurmd" else [release for release in applicable if release != "26.05"]
    if daemon == "flurmd" or scenario.name in ON_EVERY_SLURMD:
        return applicable
    return [applicable[STEP_SCENARIOS.index(scenario) % len(applicable)]]


def scenarios_for(release, daemon):
    """Return a parametrize mark with the scenarios for a release and node daemon."""
    selected = [scenario for scenario in STEP_SCENARIOS if release in releases_for(scenario, daemon)]
    return pytest.mark.parametrize("scenario", [pytest.param(replace(s, nodes=(daemon,)), id=s.name) for s in selected])


class TestOldClientsOnFlurmd:
    @scenarios_for("22.05", "flurmd")
    def test_output_matches_real_slurm(self, scenario, clusters):  # noqa: F811
        assert_scenario_matches_golden("22.05", scenario, clusters)


class TestOldClientsOnSlurmd:
    @scenarios_for("22.05", "slurmd")
    def test_output_matches_real_slurm(self, scenario, clusters):  # noqa: F811
        assert_scenario_matches_golden("22.05", scenario, clusters)


@pytest.mark.trixie
class TestNewClientsOnFlurmd:
    @scenarios_for("24.11", "flurmd")
    def test_output_matches_real_slurm(self, scenario, clusters):  # noqa: F811
        assert_scenario_matches_golden("24.11", scenario, clusters)


@pytest.mark.trixie
class TestNewClientsOnSlurmd:
    @scenarios_for("24.11", "slurmd")
    def test_output_matches_real_slurm(self, scenario, clusters):  # noqa: F811
        assert_scenario_matches_golden("24.11", scenario, clusters)


class TestNewestClientsOnFlurmd:
    @scenarios_for("26.05", "flurmd")
    def test_output_matches_real_slurm(self, scenario, clusters):  # noqa: F811
        assert_scenario_matches_golden("26.05", scenario, clusters)


class TestNewestClientsOnSlurmd:
    @scenarios_for("26.05", "slurmd")
    def test_output_matches_real_slurm(self, scenario, clusters):  # noqa: F811
        assert_scenario_matches_golden("26.05", scenario, clusters)

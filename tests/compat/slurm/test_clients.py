"""Slurm's clients give the same stdout, stderr and exit status under FLURM as under slurmctld.

The scenarios of a release share one cluster. A `fresh` scenario gets its own, and the cluster is replaced after a
scenario gets stuck. Real Slurm's output is in `golden/` (see record_goldens.py), and the few intentional differences
are in accepted_differences.py. The host's clients are 22.05; newer ones come from Debian chroots.
"""

import zlib

import pytest

from tests.support.slurm.scenario_checks import ClusterCache, assert_scenario_matches_golden, clusters
from tests.support.slurm.scenarios import Scenario, load_scenarios
from tests.thorough import THOROUGH, thorough_only

__all__ = ["clusters"]  # Fixtures.


def parametrize_scenarios(release: str) -> pytest.MarkDecorator:
    """Return a parametrize mark with the scenarios selected for the clients of `release`."""
    marks = [pytest.mark.trixie] * (release != "22.05")
    selected = [
        scenario for scenario in load_scenarios() if scenario.applies_to(release) and _is_selected(scenario, release)
    ]
    return pytest.mark.parametrize(
        "scenario", [pytest.param(scenario, id=f"{release}-{scenario.name}", marks=marks) for scenario in selected]
    )


def _is_selected(scenario: Scenario, release: str) -> bool:
    """Return whether this test run includes the scenario with the clients of `release`.

    Step scenarios are slow and the step tests run them with every release, so one release per node daemon is enough
    here. Unless the run is thorough, only a sixth of the other scenarios run, each with one release, and none that
    needs its own cluster.
    """
    if not THOROUGH and (scenario.conf or "fresh" in scenario.options):
        return False
    if len(scenario.nodes) == 1:
        if THOROUGH or not (scenario.applies_to("22.05") and scenario.applies_to("24.11")):
            return True
        return release == {0: "22.05", 1: "24.11"}.get(zlib.crc32(scenario.name.encode()) % 12)
    return "thorough" not in scenario.options and release == ("24.11" if scenario.uses_slurmd else "22.05")


@pytest.mark.slurm
class TestNativeClients:
    """The 22.05 clients. Each release has a class so that it can run on its own worker."""

    @parametrize_scenarios("22.05")
    def test_output_matches_real_slurm(self, scenario: Scenario, clusters: ClusterCache) -> None:
        assert_scenario_matches_golden("22.05", scenario, clusters)


@pytest.mark.slurm
class TestNewerClients:
    """The 24.11 clients."""

    @parametrize_scenarios("24.11")
    def test_output_matches_real_slurm(self, scenario: Scenario, clusters: ClusterCache) -> None:
        assert_scenario_matches_golden("24.11", scenario, clusters)


@pytest.mark.slurm
@thorough_only
class TestNewestClients:
    """The 26.05 clients. Step scenarios are covered by the step tests."""

    @pytest.mark.parametrize(
        "scenario",
        [pytest.param(s, id=f"26.05-{s.name}") for s in load_scenarios() if s.applies_to("26.05") and not s.nodes[1:]],
    )
    def test_output_matches_real_slurm(self, scenario: Scenario, clusters: ClusterCache) -> None:
        assert_scenario_matches_golden("26.05", scenario, clusters)

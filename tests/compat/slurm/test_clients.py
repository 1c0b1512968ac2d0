"""Slurm's clients give the same stdout, stderr and exit status under FLURM as under slurmctld.

The scenarios of a release share one cluster. A `fresh` scenario gets its own, and the cluster is replaced after a
scenario gets stuck. Real Slurm's output is in `golden/` (see record_goldens.py), and the few intentional differences
are in accepted_differences.py. The host's clients are 22.05; newer ones come from Debian chroots.
"""

from __future__ import annotations

import os
import shutil
import zlib
from collections.abc import Iterator

import pytest

from tests.support.slurm import chroots, flurm_cluster, golden
from tests.support.slurm.accepted_differences import apply_accepted_differences
from tests.support.slurm.cluster import ALL_RELEASES, SandboxCluster
from tests.support.slurm.record_goldens import diff_transcripts
from tests.support.slurm.scenarios import Scenario, ScenarioStuckError, load_scenarios, run_scenario
from tests.thorough import THOROUGH, thorough_only


def skip_reason(release: str) -> str | None:
    """Return why this host cannot run scenarios with the clients of `release`, or None if it can."""
    if os.geteuid() != 0:
        return "namespaces and users of their own need root"
    for program in ("sbatch", "munged", "unshare", "nsenter", "ip"):
        if shutil.which(program) is None:
            return f"{program} is not installed (slurm-client, munge, util-linux, iproute2)"
    if not flurm_cluster.is_flurm_installed():
        return "flurm and flurmd are not installed beside this python"
    if release != "22.05" and not (root := chroots.BY_RELEASE[release]).is_ready():
        return f"no Slurm {release} in {root.directory()}: python -m tests.support.slurm.chroots makes it"
    return None


class ClusterCache:
    """At most one FLURM cluster per release, started on first use."""

    def __init__(self) -> None:
        self._running: dict[str, flurm_cluster.FlurmCluster] = {}
        self._failed: dict[tuple[str, tuple[str, ...], bool], Exception] = {}

    def get(self, release: str, scenario: Scenario) -> SandboxCluster:
        """Return a cluster configured for the scenario. A startup failure is cached and raised again."""
        key = release, scenario.conf, scenario.uses_slurmd
        if key in self._failed:
            raise self._failed[key]
        if release in self._running and (self._running[release].conf, self._running[release].slurmd) != key[1:]:
            self.discard(release)
        if release not in self._running:
            try:
                self._running[release] = flurm_cluster.FlurmCluster(*key)
            except Exception as failure:
                self._failed[key] = failure
                raise
        return self._running[release]

    def discard(self, release: str) -> None:
        """Close a release's cluster, so that the next scenario gets a new one."""
        if cluster := self._running.pop(release, None):
            cluster.close()


@pytest.fixture(scope="session")
def clusters() -> Iterator[ClusterCache]:
    cache = ClusterCache()
    yield cache
    for release in ALL_RELEASES:
        cache.discard(release)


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
    here. Unless the run is thorough, only a third of the other scenarios run, each with one release, and none that
    needs its own cluster.
    """
    if not THOROUGH and (scenario.conf or "fresh" in scenario.options):
        return False
    if len(scenario.nodes) == 1:
        if THOROUGH or not (scenario.applies_to("22.05") and scenario.applies_to("24.11")):
            return True
        return release == {0: "22.05", 1: "24.11"}.get(zlib.crc32(scenario.name.encode()) % 6)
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


def assert_scenario_matches_golden(release: str, scenario: Scenario, clusters: ClusterCache) -> None:
    """Run a scenario on FLURM and compare the result with its golden file."""
    no_slurmd = scenario.uses_slurmd and release == "22.05" and shutil.which("slurmd") is None
    if reason := skip_reason(release) or ("slurmd is not installed" if no_slurmd else None):
        pytest.skip(reason)
    expected = apply_accepted_differences(release, scenario.name, golden.load(release, scenario))
    if "fresh" in scenario.options:
        clusters.discard(release)
    cluster = clusters.get(release, scenario)
    try:
        actual = run_scenario(scenario, cluster)
    except ScenarioStuckError as error:
        logs = cluster.logs()
        clusters.discard(release)
        pytest.fail(f"{scenario.name}: {error}\n{logs}", pytrace=False)
    if "fresh" in scenario.options:
        clusters.discard(release)
    if diff := diff_transcripts(expected, actual):
        pytest.fail(f"{scenario.name} with {release} clients:\n{diff}", pytrace=False)

"""Run scenarios on shared FLURM clusters and compare their output with real Slurm's."""

import shutil
from collections.abc import Iterator

import pytest

from tests.support.slurm import flurm_cluster, golden
from tests.support.slurm.accepted_differences import apply_accepted_differences
from tests.support.slurm.cluster import ALL_RELEASES, SandboxCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.record_goldens import diff_transcripts
from tests.support.slurm.scenarios import Scenario, ScenarioStuckError, run_scenario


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

"""The pytest plugin with the `flurm_cluster` fixture, available wherever FLURM is installed.

No cluster starts unless a test requests the fixture.
"""

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from flurm import testing

if TYPE_CHECKING:
    from flurm.testing.temporary_cluster import TemporaryCluster


@pytest.fixture(scope="session")
def flurm_cluster_options() -> dict[str, Any]:
    """Supply the keyword arguments with which the `flurm_cluster` fixture starts its cluster.

    Override this fixture in a conftest.py or a test module to configure the cluster.

    Returns:
        A dictionary of arguments for `flurm.testing.cluster`. It is empty by default.
    """
    return {}


@pytest.fixture(scope="session")
def _flurm_config() -> Iterator[Callable[[dict[str, Any]], Path]]:
    """Provide a function that returns the flurm.toml of the session's cluster with the given options.

    The options are not an argument of this fixture, because pytest would reuse the first test's value for all tests.
    """
    clusters: dict[str, Path | Exception] = {}

    def get_or_start(options: dict[str, Any]) -> Path:
        """Return the flurm.toml for these options, starting the cluster on first use. Failures are cached."""
        if (key := repr(sorted((testing.DEFAULT_OPTIONS | options).items()))) not in clusters:
            try:
                clusters[key] = cleanup.enter_context(testing.run_cluster(**options))
            except Exception as error:
                clusters[key] = error
        if isinstance(config := clusters[key], Exception):
            raise config.with_traceback(None)
        return config

    with ExitStack() as cleanup:
        yield get_or_start


@pytest.fixture(autouse=True)
def _flurm_variables(request: pytest.FixtureRequest) -> Iterator[None]:
    """Restore the cluster environment variables after a test that uses `flurm_cluster`.

    A `monkeypatch` that is set up before that fixture is torn down after it, and would bring back the test cluster's
    values. As an autouse fixture, this one is set up before both.
    """
    if "flurm_cluster" not in request.fixturenames:
        yield
        return
    saved = _cluster_variables()
    yield
    for name in _cluster_variables():
        del os.environ[name]
    os.environ.update(saved)


def _cluster_variables() -> dict[str, str]:
    """Return the environment variables that select a cluster or set its commands' options."""
    return {name: value for name, value in os.environ.items() if name.startswith(testing.CLUSTER_ENV_PREFIXES)}


@pytest.fixture
def flurm_cluster(
    flurm_cluster_options: dict[str, Any], _flurm_config: Callable[[dict[str, Any]], Path]
) -> Iterator[TemporaryCluster]:
    """Provide a test cluster with an empty queue, and make it the default cluster during the test.

    Tests with the same `flurm_cluster_options` share one cluster. After each test, its jobs are cancelled and its
    failed nodes are restored. Other changes to nodes, partitions and accounts persist.

    Yields:
        A `flurm.Cluster` for the test cluster, with the additional methods `fail_node` and `restore_node`.

    Example:
        def test_job_succeeds(flurm_cluster, tmp_path):
            assert flurm_cluster.submit("true", chdir=tmp_path).wait() == 0
    """
    from flurm.testing.launcher import cancel_all_and_wait
    from flurm.testing.temporary_cluster import LAUNCHERS

    if not isinstance(flurm_cluster_options, Mapping):
        raise TypeError(f'flurm_cluster_options is {flurm_cluster_options!r}, expected a dict such as {{"cpus": 2}}')
    with testing.use_cluster(_flurm_config(flurm_cluster_options)) as cluster:
        yield cluster
        if launcher := LAUNCHERS.get(cluster.config):
            launcher.call("restore_all")
        assert cancel_all_and_wait(cluster), (
            f"jobs are still active after the test, although they were cancelled: {cluster.jobs()}"
        )

"""The fixture `flurm_cluster`, which pytest finds wherever FLURM is installed. Nothing starts unasked."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from flurm import testing

if TYPE_CHECKING:
    from flurm.api import Cluster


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
    """Gives the flurm.toml of the session's cluster with these options.

    They are no argument of this fixture: pytest would keep what the first test has made of it, whatever others say.
    """
    tried: dict[str, Path | Exception] = {}

    def config_of(options: dict[str, Any]) -> Path:
        if (key := repr(sorted((testing.USUAL | options).items()))) not in tried:
            try:
                tried[key] = ending.enter_context(testing.started(**options))
            except Exception as error:
                tried[key] = error
        if isinstance(config := tried[key], Exception):
            raise config.with_traceback(None)
        return config

    with ExitStack() as ending:
        yield config_of


@pytest.fixture(autouse=True)
def _flurm_variables(request: pytest.FixtureRequest) -> Iterator[None]:
    """Leaves the variables that name a cluster as they were before a test with `flurm_cluster`.

    A `monkeypatch` that was set up before that fixture ends after it, and puts the test cluster's values back. Being
    used unasked, this one is set up before both.
    """
    if "flurm_cluster" not in request.fixturenames:
        yield
        return
    before = _of_clusters()
    yield
    for name in _of_clusters():
        del os.environ[name]
    os.environ.update(before)


def _of_clusters() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name.startswith(testing.OF_A_CLUSTER)}


@pytest.fixture
def flurm_cluster(
    flurm_cluster_options: dict[str, Any], _flurm_config: Callable[[dict[str, Any]], Path]
) -> Iterator[Cluster]:
    """Provide a test cluster with an empty queue, and make it the default cluster during the test.

    Tests with the same `flurm_cluster_options` share one cluster. Its jobs are cancelled after each test, but changes
    to nodes, partitions and accounts persist.

    Yields:
        A `flurm.Cluster` for the test cluster.

    Example:
        def test_job_succeeds(flurm_cluster, tmp_path):
            assert flurm_cluster.submit("true", chdir=tmp_path).wait() == 0
    """
    from flurm.testing.keeper import emptied

    if not isinstance(flurm_cluster_options, Mapping):
        raise TypeError(f'flurm_cluster_options is {flurm_cluster_options!r}, expected a dict such as {{"cpus": 2}}')
    with testing.chosen(_flurm_config(flurm_cluster_options)) as cluster:
        yield cluster
        assert emptied(cluster), f"jobs are still active after the test, although they were cancelled: {cluster.jobs()}"

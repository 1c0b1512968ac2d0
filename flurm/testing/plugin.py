"""The fixture `flurm_cluster`, which pytest finds wherever FLURM is installed. Nothing starts unasked."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from flurm import testing

if TYPE_CHECKING:
    from flurm.api import Cluster


@pytest.fixture(scope="session")
def flurm_cluster_options() -> dict[str, Any]:
    """Arguments of `flurm.testing.cluster`; a conftest.py may have its own."""
    return {}


@pytest.fixture(scope="session")
def _flurm_config(flurm_cluster_options: dict[str, Any]) -> Iterator[Path]:
    with testing.started(**flurm_cluster_options) as config:
        yield config


@pytest.fixture
def flurm_cluster(_flurm_config: Path) -> Iterator[Cluster]:
    """A cluster without jobs, which `flurm.submit` and Slurm's commands mean during the test. One serves all tests."""
    from flurm.testing.keeper import emptied

    with testing.chosen(_flurm_config) as cluster:
        yield cluster
        assert emptied(cluster), f"these jobs do not end: {cluster.jobs()}"

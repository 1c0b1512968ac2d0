"""Fixtures for the SPANK tests."""

import shutil
from pathlib import Path

import pytest

from tests.support.node.harness import make_node_directory
from tests.support.spank.spank_cluster import PROBE_SOURCE, build_plugin


@pytest.fixture(scope="package")
def probe():
    """Build the test plugin in a directory from which every user can load it."""
    if not (shutil.which("cc") and Path("/usr/include/slurm/spank.h").exists()):
        pytest.skip("plugins are built with gcc and libslurm-dev")
    directory = make_node_directory()
    yield build_plugin(PROBE_SOURCE, directory / "probe.so")
    shutil.rmtree(directory)

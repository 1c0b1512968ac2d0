"""Fixtures for tests of the launcher."""

import pytest

from tests.support.node.harness import LauncherHarness, make_node_directory


@pytest.fixture
def node():
    node = LauncherHarness(make_node_directory())
    yield node
    node.close()

"""The clusters of `make gpu`. Only one runs at a time, because each takes all GPUs."""

import pytest

from tests.support.real_gpu import machine
from tests.support.real_gpu.cluster import start_cluster


@pytest.fixture(scope="session")
def gpus(pytestconfig):
    """The GPUs before the first test."""
    if reason := machine.skip_reason():
        pytest.skip(reason)
    found = machine.list_gpus()
    names = ", ".join(gpu.name for gpu in found)
    with pytestconfig.pluginmanager.get_plugin("capturemanager").global_and_fixture_disabled():
        print(f"\nTesting {names} with driver {found[0].driver}")
    return found


@pytest.fixture(scope="session", params=["without cgroups", "with cgroups"])
def running_cluster(request, gpus, tmp_path_factory):
    with start_cluster(tmp_path_factory.mktemp("jobs"), uses_cgroups=request.param == "with cgroups") as cluster:
        yield cluster


@pytest.fixture
def cluster(running_cluster):
    """A cluster whose GPUs are free before and after the test."""
    yield running_cluster
    print(running_cluster.logs())
    running_cluster.wait_until_free()

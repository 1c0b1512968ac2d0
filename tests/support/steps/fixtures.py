"""Fixtures for the job step tests."""

import pytest

from tests.support.slurm.prerequisites import skip_reason
from tests.support.steps.two_node_cluster import TwoNodeCluster


@pytest.fixture(scope="package")
def _site():
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with TwoNodeCluster() as cluster:
        yield cluster


@pytest.fixture
def site(_site):
    """Provide the shared cluster with no jobs and an empty home directory for alice."""
    yield _site
    _site.check_output("scancel -u alice")
    _site.wait_until('[ -z "$(squeue -h)" ]')
    _site.check_output("rm -rf /mnt/alice/*")


@pytest.fixture(params=["srun", "flurm srun"])
def srun(request):
    """Run the test with both Debian's srun and FLURM's."""
    return request.param

import pytest

from tests.slurm.test_clients import why_not
from tests.steps.site import Site


@pytest.fixture(scope="package")
def _site():
    if reason := why_not("22.05"):
        pytest.skip(reason)
    with Site() as made:
        yield made


@pytest.fixture
def site(_site):
    """Without jobs, and with an empty home of alice's."""
    yield _site
    _site.does("scancel -u alice")
    _site.until('[ -z "$(squeue -h)" ]')
    _site.does("rm -rf /mnt/alice/*")


@pytest.fixture(params=["srun", "flurm srun"])
def srun(request):
    """Debian's, and FLURM's own."""
    return request.param

import pytest

from tests.support.accounting.harness import AccountingHarness
from tests.support.accounting.sandbox import accounting_skip_reason


@pytest.fixture(autouse=True, scope="module")
def _require_slurm(request):
    """Skip modules marked `slurm` if Slurm or the database servers are unavailable."""
    if request.node.get_closest_marker("slurm") and (reason := accounting_skip_reason("22.05")):
        pytest.skip(reason)


@pytest.fixture
def harness(tmp_path):
    """Yield an in-process cluster with an accounting store."""
    instance = AccountingHarness(tmp_path)
    yield instance
    instance.close()

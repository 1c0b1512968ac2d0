import pytest

from tests.accounting.ledger import Ledger
from tests.accounting.office import why_not


@pytest.fixture(autouse=True, scope="module")
def _real_programs(request):
    if request.node.get_closest_marker("slurm") and (reason := why_not("22.05")):
        pytest.skip(reason)


@pytest.fixture
def ledger(tmp_path):
    made = Ledger(tmp_path)
    yield made
    made.close()

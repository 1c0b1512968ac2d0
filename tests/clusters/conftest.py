import pytest

from tests.accounting.office import why_not


@pytest.fixture(autouse=True, scope="module")
def _real_programs(request):
    if request.node.get_closest_marker("slurm") and (reason := why_not("24.11")):
        pytest.skip(reason)

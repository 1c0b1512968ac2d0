import pytest

from tests.accounting.office import why_not
from tests.rest.served import Served
from tests.rest.site import VERSIONS, Site


@pytest.fixture(scope="package", params=VERSIONS)
def site(request):
    if reason := why_not(request.param):
        pytest.skip(reason)
    with Site(request.param) as made:
        yield made


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    with Served.running(tmp_path_factory.mktemp("rest")) as made:
        yield made

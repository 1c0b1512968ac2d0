"""Fixtures for the REST API tests."""

import pytest

from tests.support.accounting.sandbox import accounting_skip_reason
from tests.support.rest.server import RestServer
from tests.support.rest.slurmrestd_sandbox import VERSIONS, SlurmrestdSandbox


@pytest.fixture(scope="package", params=VERSIONS)
def site(request):
    """Yield a populated FLURM cluster with a real slurmrestd, once per Slurm release."""
    if reason := accounting_skip_reason(request.param):
        pytest.skip(reason)
    with SlurmrestdSandbox(request.param) as instance:
        yield instance


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Yield an in-process controller that serves the REST API."""
    with RestServer.running(tmp_path_factory.mktemp("rest")) as instance:
        yield instance

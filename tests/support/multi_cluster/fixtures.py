"""Fixtures for the multi-cluster tests."""

import pytest

from tests.support.accounting.sandbox import accounting_skip_reason


@pytest.fixture(autouse=True, scope="module")
def _require_slurm(request):
    """Skip modules marked `slurm` if Slurm 24.11 or the database servers are unavailable."""
    if request.node.get_closest_marker("slurm") and (reason := accounting_skip_reason("24.11")):
        pytest.skip(reason)

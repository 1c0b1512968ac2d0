"""Fixtures for the tests of the TLA+ specifications."""

import pytest

from specs import tlc


@pytest.fixture(scope="session")
def require_tlc() -> None:
    """Skip the test if TLC or Java is not installed."""
    try:
        tlc.find()
    except tlc.TlcNotFoundError as error:
        pytest.skip(str(error))

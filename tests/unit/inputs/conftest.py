import pytest

from flurm.trees import store


@pytest.fixture(autouse=True)
def small_reserve(monkeypatch):
    """Make the tests independent of the free space of the machine that runs them."""
    monkeypatch.setattr(store, "MAX_RESERVE_BYTES", 0)

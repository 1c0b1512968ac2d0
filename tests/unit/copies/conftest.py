import signal

import pytest

from flurm.trees import store
from tests.support.copies import Holder


@pytest.fixture(autouse=True)
def small_reserve(monkeypatch):
    """Make the tests independent of the free space of the machine that runs them."""
    monkeypatch.setattr(store, "MAX_RESERVE_BYTES", 0)


@pytest.fixture
def holder(tmp_path, small_reserve):
    return Holder(tmp_path / "store")


@pytest.fixture
def tree(tmp_path):
    (tmp_path / "tree").mkdir()
    return tmp_path / "tree"


@pytest.fixture
def ignored_sigio():
    """Ignore the signal with which the kernel breaks a lease, as the watcher does."""
    handler = signal.signal(signal.SIGIO, signal.SIG_IGN)
    yield
    signal.signal(signal.SIGIO, handler)

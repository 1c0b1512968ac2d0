"""When the controller's accounting writer may collect events for a later round."""

from types import SimpleNamespace

import pytest

from flurm.controller.accounting.embedded import EmbeddedBackend


@pytest.mark.parametrize(
    ("url", "batches", "can_wait"),
    [(None, 1, True), (None, 2, False), ("postgresql://db/flurm", 0, True), ("postgresql://db/flurm", 1, False)],
)
def test_only_an_unfilled_batch_for_the_built_in_database_waits(url, batches, can_wait):
    backend = object.__new__(EmbeddedBackend)
    backend.store = SimpleNamespace(url=url, outbox=SimpleNamespace(pending_batches=batches))
    assert backend.is_idle is can_wait

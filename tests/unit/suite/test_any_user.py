"""The in-memory clusters of the tests give no privileges to the UID that runs them."""

import os

import pytest

from flurm.core.outcome import is_administrator
from flurm.net.persistent import PersistentRpcError
from tests.support.accounting.harness import AccountingHarness
from tests.support.accounting.lab import AccountingLab
from tests.support.core.configured_site import ConfiguredSite
from tests.support.core.shared_lab import SharedLab
from tests.support.core.world import ALICE, World


@pytest.mark.parametrize("build", [World, SharedLab, ConfiguredSite])
def test_cluster_has_another_administrator(monkeypatch, build):
    monkeypatch.setattr(os, "geteuid", lambda: ALICE)
    assert not is_administrator(build().cluster, ALICE)


@pytest.mark.parametrize("build", [AccountingHarness, AccountingLab])
def test_accounting_has_another_administrator(tmp_path, monkeypatch, build):
    harness = build(tmp_path)
    with monkeypatch.context() as patch, pytest.raises(PersistentRpcError, match="privilege"):
        patch.setattr(os, "geteuid", lambda: ALICE)
        harness.add("hers", as_uid=ALICE)
    harness.store.close()

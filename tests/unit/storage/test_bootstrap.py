"""Tests of bootstrapping a state directory from an imported cluster state."""

import hashlib

import pytest

from flurm.accounting.store import AccountingStore
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec, Script
from flurm.core.records.tables import put_job
from flurm.storage import bootstrap
from flurm.storage.errors import StateDirLockedError, StorageError
from flurm.storage.install_state import StateExistsError
from flurm.storage.layout import Store
from flurm.storage.state import load_latest_state

SCRIPT = b"#!/bin/sh\n"
DIGEST = hashlib.sha256(SCRIPT).hexdigest()
CLUSTER = put_job(Cluster(next_job_id=8), Job(7, JobSpec(), Script(digest=DIGEST)))


def load_cluster_and_script(directory):
    store = Store(directory)
    try:
        return load_latest_state(store).cluster, store.blobs.get(DIGEST)
    finally:
        store.close()


def test_bootstrapped_directory_holds_cluster_and_scripts(tmp_path):
    bootstrap.check_can_bootstrap(tmp_path / "state" / "flurm")
    bootstrap.bootstrap_state_dir(tmp_path / "state" / "flurm", CLUSTER, {DIGEST: SCRIPT})
    assert load_cluster_and_script(tmp_path / "state" / "flurm") == (CLUSTER, SCRIPT)


def test_existing_state_is_replaced_only_with_force(tmp_path):
    bootstrap.bootstrap_state_dir(tmp_path, CLUSTER, {DIGEST: SCRIPT})
    for operation in (bootstrap.check_can_bootstrap, lambda path: bootstrap.bootstrap_state_dir(path, Cluster(), {})):
        with pytest.raises(StateExistsError, match="--force"):
            operation(tmp_path)
    assert load_cluster_and_script(tmp_path) == (CLUSTER, SCRIPT)
    bootstrap.bootstrap_state_dir(tmp_path, CLUSTER.with_(next_job_id=9), {DIGEST: SCRIPT}, force=True)
    assert load_cluster_and_script(tmp_path)[0].next_job_id == 9
    assert len(list(tmp_path.glob("replaced-*/snapshots"))) == 1


def test_forced_bootstrap_resynchronizes_accounting_history(tmp_path):
    bootstrap.bootstrap_state_dir(tmp_path, CLUSTER, {DIGEST: SCRIPT})
    bootstrap.bootstrap_state_dir(tmp_path, CLUSTER, {DIGEST: SCRIPT}, force=True)
    resyncs = []
    AccountingStore(tmp_path).reconcile_after_restore(resyncs.append)
    assert len(resyncs) == 1


def test_bootstrap_rejects_locked_directory(tmp_path):
    store = Store(tmp_path)
    with pytest.raises(StateDirLockedError):
        bootstrap.check_can_bootstrap(tmp_path)
    with pytest.raises(StateDirLockedError):
        bootstrap.bootstrap_state_dir(tmp_path, CLUSTER, {DIGEST: SCRIPT}, force=True)
    store.close()


def test_failed_bootstrap_leaves_no_files(tmp_path, monkeypatch):
    monkeypatch.setattr(bootstrap.HardStateFile, "save", lambda *_: (_ for _ in ()).throw(OSError(28, "full")))
    with pytest.raises(StorageError, match="creating the initial cluster state"):
        bootstrap.bootstrap_state_dir(tmp_path, CLUSTER, {DIGEST: SCRIPT})
    assert {path.name for path in tmp_path.iterdir()} <= {"lock"}

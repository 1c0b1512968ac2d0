"""`flurm storage check` examines the accounting history of a stopped controller."""

import os

import pytest
from click.testing import CliRunner

from flurm.accounting.store import AccountingStore
from flurm.cli.group import group
from flurm.storage.layout import Store
from tests.support.accounting.replicas import corrupt_table


@pytest.fixture
def accounting(harness, tmp_path):
    """The accounting directory of a state directory, with one job in the store and one in the queue."""
    Store(tmp_path).close()
    harness.run()
    harness.sacct()
    harness.run()
    harness.close()
    return harness.store.directory


def run_storage_check(accounting):
    return CliRunner().invoke(group, ["storage", "check", str(accounting.parent)])


def test_healthy_history_passes_and_is_not_changed(accounting):
    def read_files():
        return {path: path.read_bytes() for path in accounting.rglob("*") if path.is_file()}

    before = read_files()
    assert run_storage_check(accounting).exit_code == 0
    assert read_files() == before


@pytest.mark.parametrize(
    ("name", "damage"),
    [
        ("history.db", lambda file: corrupt_table(file, "flurm_steps")),
        ("history.db", lambda file: os.truncate(file, 8192)),
        ("history.db", lambda file: file.write_bytes(b"x" * 4096)),
        ("waiting/2", lambda file: os.truncate(file, 20)),
    ],
    ids=["page", "truncated", "header", "queue"],
)
def test_damaged_file_is_named(accounting, name, damage):
    damage(accounting / name)
    result = run_storage_check(accounting)
    assert result.exit_code == 1 and f"damage: {accounting / name}:" in result.output


def test_full_file_system_is_reported(accounting, monkeypatch):
    monkeypatch.setattr("flurm.accounting.check.MIN_FREE_BYTES", 1 << 62)
    result = run_storage_check(accounting)
    assert result.exit_code == 1 and "is full" in result.output


def test_repeated_rebuilds_keep_only_the_first_and_the_latest_store(tmp_path):
    store, seen = AccountingStore(tmp_path), set()
    for _ in range(4):
        store.database()
        store.request_rebuild()
        store.flush_oldest()
        retained = set(store.directory.glob("history.db.replaced-*[0-9]"))
        seen |= retained
    store.close()
    assert (len(seen), retained) == (4, {min(seen), max(seen)})

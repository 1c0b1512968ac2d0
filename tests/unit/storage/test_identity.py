"""Tests of how a Raft member's storage identity is persisted."""

import pytest

from flurm.raft.records import HardState, StorageIdentity, StorageState
from flurm.storage import hard_state
from flurm.storage.errors import CorruptLogError, StorageFullError
from flurm.storage.hard_state import HardStateFile

JOINING = HardState(3, None, StorageIdentity("id", "c2", StorageState.JOINING))
MEMBER = HardState(3, "c1", StorageIdentity("id", "c2", StorageState.MEMBER))


def test_identity_is_stored_without_changing_the_file_that_earlier_releases_read(tmp_path):
    new, old = tmp_path / "new/hard_state", tmp_path / "old/hard_state"
    HardStateFile(new).save(MEMBER)
    HardStateFile(old).save(HardState(3, "c1"))
    assert new.read_bytes() == old.read_bytes()
    assert (hard_state.read(new), hard_state.read(old)) == (MEMBER, HardState(3, "c1"))


@pytest.mark.parametrize(("before", "after"), [(HardState(), JOINING), (JOINING, MEMBER)])
def test_interrupted_save_leaves_the_member_without_a_vote(tmp_path, monkeypatch, before, after):
    def fail(*_):
        raise StorageFullError("no space left on device")

    file = HardStateFile(tmp_path / "hard_state")
    file.save(before)
    writes = iter([hard_state.write_atomically, fail])
    monkeypatch.setattr(hard_state, "write_atomically", lambda *arguments: next(writes)(*arguments))
    with pytest.raises(StorageFullError):
        file.save(after)
    assert file.load().storage_state is StorageState.JOINING


def test_corrupt_identity_is_an_error(tmp_path):
    file = HardStateFile(tmp_path / "hard_state")
    file.save(JOINING)
    (tmp_path / "identity").write_bytes(b"nonsense")
    with pytest.raises(CorruptLogError, match="identity"):
        file.load()

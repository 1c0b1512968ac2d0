"""Who may use the copies that a node holds."""

from types import SimpleNamespace

import pytest

from flurm.node.copies import service
from flurm.util.tree_copy.calls import CopyError, direct
from protocol.auth.identity import Identity
from protocol.extensions import StoredCopy

ROOT, ALICE = Identity(0, 0), Identity(2001, 2001, name="alice")


@pytest.fixture
def call_as(tmp_path):
    system = SimpleNamespace(env=SimpleNamespace(settings=SimpleNamespace(spool_dir=tmp_path, trusted_uids={0})))

    def call_as(caller, request):
        def exchange(data):
            return (
                service.serve(StoredCopy("job-1-ab.0", data), SimpleNamespace(identity=caller), system).wait().body.data
            )

        return direct(exchange)(request, b"data")

    call_as(ROOT, {"do": "open", "owner": "alice"})
    call_as(ROOT, {"do": "put", "blob": "0" * 24})
    return call_as


@pytest.mark.parametrize("caller", [ROOT, ALICE, Identity(7, 7, name="alice")])
def test_owner_reads_a_copy_with_any_uid(call_as, caller):
    assert call_as(caller, {"do": "get", "blob": "0" * 24})[1] == b"data"


@pytest.mark.parametrize("name", ["bob", "Alice", "", None])
@pytest.mark.parametrize("operation", ["head", "get"])
def test_copy_does_not_exist_for_another_user(call_as, name, operation):
    with pytest.raises(CopyError, match="no such copy"):
        call_as(Identity(2001, 2001, name=name), {"do": operation, "blob": "0" * 24})


@pytest.mark.parametrize("operation", ["open", "missing", "reserve", "put", "commit", "discard", "remove"])
def test_owner_cannot_change_a_copy(call_as, operation):
    with pytest.raises(CopyError, match="only a node's daemon"):
        call_as(ALICE, {"do": operation})

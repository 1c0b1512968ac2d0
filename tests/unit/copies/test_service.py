"""Access to the copies that a node holds."""

from types import SimpleNamespace

import pytest

from flurm.node.copies import service
from flurm.node.output_records import MAX_RECORDS
from flurm.trees.blobs import digest_of
from flurm.trees.calls import CopyError, decode_reply, direct
from flurm.trees.messages import Commit, Create, Discard, Get, GetHead, Missing, Open, Put, Reserve, encode
from protocol.auth.identity import Identity
from protocol.extensions import CopiedOutput, StoredCopy
from protocol.job_copies import Appended, AppendOutput, OutputChunk, OutputHeader, ReadOutput

ROOT, ALICE = Identity(0, 0), Identity(2001, 2001, name="alice")
BLOB = digest_of(b"data")
READ = ReadOutput(7, "stdout", 0)


@pytest.fixture
def call_as(tmp_path):
    system = SimpleNamespace(env=SimpleNamespace(settings=SimpleNamespace(spool_dir=tmp_path, trusted_uids={0})))

    def call_as(caller, request):
        def exchange(data):
            return (
                service.serve(StoredCopy("job-1-ab.0", data), SimpleNamespace(identity=caller), system).wait().body.data
            )

        return direct(exchange)(request)

    call_as(ROOT, Open("alice"))
    call_as(ROOT, Put(BLOB, b"data"))
    return call_as


@pytest.mark.parametrize("caller", [ROOT, ALICE, Identity(7, 7, name="alice")])
def test_owner_reads_a_copy_with_any_uid(call_as, caller):
    assert call_as(caller, Get(BLOB)).data == b"data"


@pytest.mark.parametrize("name", ["bob", "Alice", "", None])
@pytest.mark.parametrize("operation", [GetHead(), Get(BLOB)])
def test_copy_does_not_exist_for_another_user(call_as, name, operation):
    with pytest.raises(CopyError, match="no such copy"):
        call_as(Identity(2001, 2001, name=name), operation)


@pytest.mark.parametrize(
    "operation", [Open("alice"), Missing([]), Reserve(1), Put(BLOB, b"data"), Commit(), Discard(), Create([], b"")]
)
def test_owner_cannot_change_a_copy(call_as, operation):
    with pytest.raises(CopyError, match="only a node's daemon"):
        call_as(ALICE, operation)


@pytest.fixture
def output_call_as(tmp_path):
    system = SimpleNamespace(env=SimpleNamespace(settings=SimpleNamespace(spool_dir=tmp_path, trusted_uids={0})))

    def call_as(caller, request, data=b""):
        def exchange(message):
            deferred = service.serve_output(CopiedOutput("n1", message), SimpleNamespace(identity=caller), system)
            return deferred.wait().body.data

        return decode_reply(exchange(encode(request) + data), OutputChunk if request == READ else Appended)

    call_as(ROOT, append(0, 3), b"one")
    return call_as


def append(offset, size, job_id=7, name="job-7-output"):
    header = OutputHeader(job_id, "n1", "stdout", "alice", name, 0, "out", 0, size, False)
    return AppendOutput([(header, offset)], b"")


@pytest.mark.parametrize(("offset", "expected"), [(3, b"onetwo"), (0, b"two"), (4, b"one")])
def test_output_grows_or_starts_over_but_gets_no_gap(output_call_as, offset, expected):
    assert output_call_as(ROOT, append(offset, offset + 3), b"two").stored == [offset != 4]
    assert output_call_as(ALICE, READ).data == expected


def test_output_of_a_job_that_has_taken_the_place_is_not_served_as_the_earlier_one(output_call_as):
    output_call_as(ROOT, append(0, 3, job_id=7 + MAX_RECORDS), b"new")
    with pytest.raises(CopyError, match="no such copy"):
        output_call_as(ALICE, READ)


def test_output_of_a_job_with_a_directory_keeps_its_place(output_call_as):
    output_call_as(ROOT, append(0, 4, name="job-7-abcdef"), b"kept")
    for name in ("job-10007-output", "job-10007-abcdef"):
        output_call_as(ROOT, append(0, 3, job_id=7 + MAX_RECORDS, name=name), b"new")
    assert output_call_as(ALICE, READ).data == b"kept"


def test_only_the_owner_reads_output_and_only_a_daemon_writes_it(output_call_as):
    with pytest.raises(CopyError, match="no such copy"):
        output_call_as(Identity(2001, 2001, name="bob"), READ)
    with pytest.raises(CopyError, match="only a node's daemon"):
        output_call_as(ALICE, append(0, 3), b"new")

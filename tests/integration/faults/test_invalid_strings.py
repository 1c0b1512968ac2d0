"""Strings that no Slurm client would send must not crash the controller, in any RPC from any user."""

import contextlib
import typing

import msgspec
import pytest

from flurm.bridge.requests import TABLE
from flurm.net import rpc
from flurm.slurm.sanitize import restore_text
from protocol.auth import Signer
from protocol.codec import body_class
from protocol.constants import MESSAGE_BOUNDS, MessageType
from protocol.schema import Record
from protocol.versions import Version
from tests.support.faults.daemons import Daemons, RpcClient, RpcRejectedError

USER = 65534
INVALID_UTF8, EMBEDDED_NUL = "/b\udcff", "/b\0b"
BODY_TYPES = {
    number: kind
    for number in sorted(TABLE)
    if (kind := body_class(number)) is not None and number != MessageType.REQUEST_CTLD_MULT_MSG  # only bytes
}


@pytest.fixture(scope="module")
def cluster():
    with Daemons(embedded_node=False) as cluster:
        yield cluster


def fill_string_fields(record_type, text, depth=3):
    """Build a record with `text` in every string field. String lists become `[None, text]`."""
    record = record_type()
    for field in msgspec.structs.fields(record_type) if depth else ():
        field_types = (field.type, *typing.get_args(field.type))
        nested_types = [
            field_type for field_type in field_types if isinstance(field_type, type) and issubclass(field_type, Record)
        ]
        value = (
            text
            if str in field_types or "str" in repr(field_types)
            else fill_string_fields(nested_types[0], text, depth - 1)
            if nested_types
            else None
        )
        if value is not None:
            is_list = isinstance(getattr(record, field.name), list)
            setattr(record, field.name, [None, text] if is_list and value is text else [value] if is_list else value)
    return record


def restart_counts(children):
    """Return the restart counts that are not 0, by child ID. Scheduler plugins may start after the first request."""
    counts = {}
    for child in children:
        counts |= {child["id"]: child["restarts"], **restart_counts(child["children"])}
    return {child_id: count for child_id, count in counts.items() if count}


@pytest.mark.parametrize("uid", [0, USER])
@pytest.mark.parametrize("text", [INVALID_UTF8, EMBEDDED_NUL])
def test_invalid_strings_crash_no_actor(cluster, uid, text):
    before = restart_counts(cluster.fetch_json("/api/tree"))
    for msg_type, record_type in BODY_TYPES.items():
        record = fill_string_fields(record_type, text)
        if record == record_type():
            continue
        oldest, newest = MESSAGE_BOUNDS.get(msg_type, (Version.V24_11, Version.V24_11))
        client = RpcClient(
            cluster.address, Signer(cluster.signer.key, uid, uid), min(max(Version.V24_11, oldest), newest)
        )
        with contextlib.suppress(RpcRejectedError, rpc.UnreachableError):
            client.request(msg_type, record)
    assert restart_counts(cluster.fetch_json("/api/tree")) == before


def test_submission_strings_are_read_as_c_strings(cluster):
    client = RpcClient(cluster.address, Signer(cluster.signer.key, USER, USER))
    job_fields = {"user_id": USER, "group_id": USER, "priority": 0}
    job = client.submit("true", argv=[None, INVALID_UTF8], name="a\0b", comment="gr\u00fcn", **job_fields)
    assert [restore_text(arg) for arg in cluster.evaluate(f"cluster().jobs[{job}].script.argv")] == [INVALID_UTF8]
    assert (client.jobs()[job].name, client.jobs()[job].comment) == ("a", "gr\u00fcn")

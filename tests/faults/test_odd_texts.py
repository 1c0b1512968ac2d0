"""Texts that no client of Slurm's sends, in every request that there is: whoever sends them ends nothing."""

from __future__ import annotations

import contextlib
import typing

import msgspec
import pytest

from flurm.bridge.readable import as_given
from flurm.bridge.requests import TABLE
from flurm.net import rpc
from protocol.auth import Signer
from protocol.codec import body_class
from protocol.constants import MESSAGE_BOUNDS, MessageType
from protocol.schema import Record
from protocol.versions import Version
from tests.faults.daemons import Client, Daemons, Refused

USER = 65534
NO_UNICODE, WITH_A_ZERO = "/b\udcff", "/b\0b"
BODIES = {
    number: kind
    for number in sorted(TABLE)
    if (kind := body_class(number)) is not None and number != MessageType.REQUEST_CTLD_MULT_MSG  # of bytes alone
}


@pytest.fixture(scope="module")
def cluster():
    with Daemons(embedded_node=False) as cluster:
        yield cluster


def filled(kind, text, depth=3):
    """A record with this text wherever there is room for one; in lists nothing comes before it."""
    record = kind()
    for field in msgspec.structs.fields(kind) if depth else ():
        parts = (field.type, *typing.get_args(field.type))
        records = [each for each in parts if isinstance(each, type) and issubclass(each, Record)]
        value = (
            text if str in parts or "str" in repr(parts) else filled(records[0], text, depth - 1) if records else None
        )
        if value is not None:
            is_list = isinstance(getattr(record, field.name), list)
            setattr(record, field.name, [None, text] if is_list and value is text else [value] if is_list else value)
    return record


def restarts(children):
    """How often each supervisor has started a child anew."""
    found = {}
    for each in children:
        found |= {each["id"]: each["restarts"], **restarts(each["children"])}
    return found


@pytest.mark.parametrize("uid", [0, USER])
@pytest.mark.parametrize("text", [NO_UNICODE, WITH_A_ZERO])
def test_no_process_of_the_controller_ends_over_a_text(cluster, uid, text):
    before = restarts(cluster.ask_http("/api/tree"))
    for msg_type, kind in BODIES.items():
        record = filled(kind, text)
        if record == kind():
            continue
        oldest, newest = MESSAGE_BOUNDS.get(msg_type, (Version.V24_11, Version.V24_11))
        client = Client(cluster.address, Signer(cluster.signer.key, uid, uid), min(max(Version.V24_11, oldest), newest))
        with contextlib.suppress(Refused, rpc.Unreachable):
            client.ask(msg_type, record)
    assert restarts(cluster.ask_http("/api/tree")) == before


def test_a_submission_with_odd_words_is_taken_and_its_texts_are_what_a_program_in_c_reads(cluster):
    client = Client(cluster.address, Signer(cluster.signer.key, USER, USER))
    about = {"user_id": USER, "group_id": USER, "priority": 0}
    job = client.submit("true", argv=[None, NO_UNICODE], name="a\0b", comment="gr\u00fcn", **about)
    assert [as_given(each) for each in cluster.evaluate(f"cluster().jobs[{job}].script.argv")] == [NO_UNICODE]
    assert (client.jobs()[job].name, client.jobs()[job].comment) == ("a", "gr\u00fcn")

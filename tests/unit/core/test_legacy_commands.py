"""Commands that the first release logged with unparsed user strings keep their meaning on replay."""

import msgspec
import pytest

from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import ArrayRequest, Target
from flurm.core.records.jobs import Dependency
from tests.support.core.world import ALICE, World, spec_and_script


def encode_legacy(kind, **fields):
    """Encode a command as the first release did."""
    return msgspec.msgpack.encode({"type": kind, "now_s": 1000, **fields})


def decode_legacy(kind, **fields):
    """Encode a command as the first release did and decode it with the current code."""
    return c.decode(encode_legacy(kind, **fields))


@pytest.mark.parametrize("kind", ["KillJob", "RequeueJob", "UpdateJob"])
def test_target_string_is_parsed(kind):
    command = decode_legacy(kind, user_id=ALICE, target="12_[1-2]")
    assert command == getattr(c, kind)(now_s=1000, user_id=ALICE, target=Target(12, 0b110))


@pytest.mark.parametrize("kind", ["KillJobs", "TopJobs"])
def test_list_of_target_strings_is_parsed(kind):
    assert decode_legacy(kind, user_id=ALICE, targets=["7", "8_1"]).targets == (Target(7), Target(8, 0b10))


def test_submission_array_and_dependency_strings_are_parsed():
    command = decode_legacy("SubmitJob", spec={"name": "a", "dependency": "afterok:3,singleton"}, array="0-3%2")
    conditions = (Dependency(kind="afterok", job_id=3), Dependency(kind="singleton"))
    assert command == c.SubmitJob(
        now_s=1000, **spec_and_script(name="a"), array=ArrayRequest(0b1111, 2), dependencies=conditions
    )


def test_update_dependency_string_is_parsed():
    assert decode_legacy("UpdateJob", user_id=0, target="1", spec_changes={"dependency": "after:2+5"}).dependencies == (
        Dependency(kind="after", job_id=2, delay_min=5),
    )
    assert decode_legacy("UpdateJob", user_id=0, target="1", spec_changes={"dependency": None}).dependencies == ()
    assert decode_legacy("UpdateJob", user_id=0, target="1", spec_changes={"name": "dependency"}).dependencies is None


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("KillJob", {"target": "1x"}),
        ("KillJob", {"target": "+1"}),
        ("UpdateJob", {"target": "1_0-3", "spec_changes": {"name": "new"}}),
        ("UpdateJob", {"target": "1", "spec_changes": {"name": "new", "dependency": "afterwards:1"}}),
        ("UpdateJob", {"target": "1", "spec_changes": {"name": "new", "dependency": "afterok:7+1"}}),
        ("UpdateJob", {"target": "1", "spec_changes": {"name": "new", "dependency": "afterok:7?after:8,singleton"}}),
        ("SubmitJob", {"spec": {"name": "a", "dependency": "afterwards:1"}}),
        ("SubmitJob", {"spec": {"name": "a", "dependency": "1,2"}}),
        ("SubmitJob", {"spec": {"name": "a"}, "array": "5-1"}),
        ("SubmitJob", {"spec": {"name": "a"}, "array": "1-3%"}),
        ("SubmitJob", {"spec": {"name": "a"}, "array": "1,,3"}),
    ],
)
def test_strings_that_first_release_rejected_stay_rejected(kind, fields):
    world = World()
    world.submit()
    user = {} if kind == "SubmitJob" else {"user_id": ALICE}
    outcome = apply(world.cluster, decode_legacy(kind, **user, **fields))
    assert isinstance(outcome.reply, Rejected)
    assert outcome.cluster.jobs == world.cluster.jobs

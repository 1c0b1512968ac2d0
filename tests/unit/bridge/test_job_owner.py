"""Tests of job ownership: the IDs that a request may claim, what hooks see, and group verification."""

import grp
import os
import pwd

import msgspec
import pytest

from flurm.bridge.jobs import owner
from flurm.bridge.jobs.job_submit_fields import JobView
from flurm.core.apply import apply
from flurm.core.commands import ApplyPlan, StartDecision
from flurm.core.effects import Rejected
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Allocation, JobSpec, NodeShare
from flurm.core.records.record import UNLIMITED
from flurm.core.records.resources import Resources
from flurm.slurm import name_service
from protocol.constants import NO_VAL, MessageType
from protocol.messages import JobDescription
from tests.support.bridge.request_helpers import (
    ALICE,
    BOB,
    NOW_S,
    RELEASES,
    ROOT,
    SLURM,
    add_pending_job,
    dispatch_request,
    make_job_description,
    make_recorded_cluster,
    make_registered_cluster,
    make_request_context,
)

NOBODY = 99
SHADOW_GID = 42
FORGED_IDS = [
    (ALICE, SHADOW_GID, Refusal.GROUP_ID_MISSING),
    (ALICE, ROOT, Refusal.GROUP_ID_MISSING),
    (BOB, ALICE, Refusal.USER_ID_MISSING),
    (ROOT, ROOT, Refusal.USER_ID_MISSING),
]


@pytest.fixture
def fake_user_database(monkeypatch):
    """Make alice, a member of her own group and of group 3001, the only user known to the host."""
    entry = pwd.struct_passwd(("alice", "x", ALICE, ALICE, "", "/home/alice", "/bin/sh"))
    monkeypatch.setattr(name_service, "_cache", {})
    monkeypatch.setattr(pwd, "getpwuid", {ALICE: entry}.__getitem__)
    monkeypatch.setattr(grp, "getgrgid", {}.__getitem__)
    monkeypatch.setattr(os, "getgrouplist", lambda name, gid: [gid, 3001])


@pytest.mark.parametrize("request_", [MessageType.REQUEST_SUBMIT_BATCH_JOB, MessageType.REQUEST_UPDATE_JOB])
@pytest.mark.parametrize(("uid", "gid", "code"), FORGED_IDS)
def test_forged_uid_is_rejected_before_forged_gid(request_, uid, gid, code):
    state, job_id = add_pending_job(make_recorded_cluster())
    record = make_job_description(user_id=uid, group_id=gid, job_id=job_id, job_id_str=str(job_id))
    assert dispatch_request(request_, record, make_request_context(state=state)) == Rejected(code)


@pytest.mark.parametrize("caller_uid", [ROOT, SLURM])
def test_root_and_slurm_user_can_submit_as_any_user(caller_uid):
    assert owner.authorize_owner(
        make_job_description(user_id=BOB, group_id=SHADOW_GID), make_request_context(caller_uid)
    ) == (BOB, SHADOW_GID)


@pytest.mark.parametrize("release", RELEASES)
def test_unset_ids_default_to_credential(release):
    record = make_job_description(user_id=NO_VAL, group_id=NO_VAL)
    assert owner.authorize_owner(record, make_request_context(release=release)) == (ALICE, ALICE)


def test_uid_99_means_unset_only_for_newer_clients():
    record = make_job_description(user_id=NOBODY, group_id=NOBODY)
    assert owner.authorize_owner(record, make_request_context(release="24.11")) == (ALICE, ALICE)
    assert owner.authorize_owner(record, make_request_context(ROOT, release="22.05")) == (NOBODY, NOBODY)


def test_hook_can_read_but_not_change_owner():
    view = JobView(make_job_description(user_id=NO_VAL, group_id=NO_VAL), make_request_context())
    assert (view.user_id, view.group_id) == (ALICE, ALICE)
    for name in ("user_id", "group_id", "user_name"):
        with pytest.raises(KeyError):
            view.set(name, 0)


@pytest.mark.parametrize("field", JobDescription.__struct_fields__)
@pytest.mark.parametrize("caller_uid", [ALICE, ROOT])
def test_no_update_field_changes_job_owner(field, caller_uid):
    state, job_id = add_pending_job(make_recorded_cluster())
    before = state.jobs[job_id].spec
    record = JobDescription(job_id=job_id, job_id_str=str(job_id))
    setattr(record, field, non_default_value(getattr(record, field)))
    call = dispatch_request(MessageType.REQUEST_UPDATE_JOB, record, make_request_context(caller_uid, state=state))
    after = state if isinstance(call, Rejected) else apply(state, call.command).cluster
    spec = after.jobs[job_id].spec
    assert (spec.user_id, spec.group_id, spec.user_name, spec.group_proven) == (
        before.user_id, before.group_id, before.user_name, before.group_proven,
    )  # fmt: skip


def non_default_value(default: object) -> object:
    """Return a value that differs from a field's default. Nested records are returned unchanged."""
    if isinstance(default, int):
        return 1
    if isinstance(default, list):
        return ["root"]
    return default if isinstance(default, msgspec.Struct) else "1"


def test_unverified_group_is_accepted_if_host_confirms_membership(fake_user_database):
    spec, state = JobSpec(user_id=ALICE), make_recorded_cluster()
    assert owner.check_job_group(spec.with_(group_id=ALICE), state) is None
    assert owner.check_job_group(spec.with_(group_id=3001), state) is None
    assert owner.check_job_group(spec.with_(group_id=SHADOW_GID), state) == "alice is not in the group 42 on this host"
    assert owner.check_job_group(spec.with_(group_id=SHADOW_GID, group_proven=True), state) is None


def test_unknown_user_may_only_use_gid_equal_to_uid(fake_user_database):
    assert owner.check_job_group(JobSpec(user_id=BOB, group_id=BOB), make_recorded_cluster()) is None
    assert owner.check_job_group(JobSpec(user_id=BOB, group_id=ALICE), make_recorded_cluster()) is not None


def hold_job_with_unverified_group(array=None):
    """Start alice's job with an unverified group so that it is held; return the cluster and job ID.

    For an array, the ID is that of the first task.
    """
    state, first = add_pending_job(make_registered_cluster(), array_inx=array)
    job = state.jobs[first]
    spec = job.spec.with_(group_id=SHADOW_GID, group_proven=None, admin_comment="urgent")
    state = state.with_(jobs=state.jobs.set(first, job.with_(spec=spec)))
    start = StartDecision(first, Allocation((NodeShare(0, 1, Resources(1)),)), "debug", 1 if array else None)
    state = apply(state, ApplyPlan(now_s=NOW_S, starts=(start,))).cluster
    (job_id,) = state.active
    reason = owner.check_job_group(state.jobs[job_id].spec, state)
    for command in owner.hold_for_unverified_group(state.jobs[job_id], reason, NOW_S):
        state = apply(state, command).cluster
    return state, job_id


def update_job(state, caller_uid, target, **fields):
    """Apply a job update by `caller_uid` and return the outcome."""
    record = JobDescription(job_id_str=target, **fields)
    return apply(
        state,
        dispatch_request(MessageType.REQUEST_UPDATE_JOB, record, make_request_context(caller_uid, state=state)).command,
    )


def test_job_with_unverified_group_is_held_until_admin_releases_it(fake_user_database):
    state, job_id = hold_job_with_unverified_group()
    held = state.jobs[job_id]
    assert (held.state, held.hold, held.priority) == (JobState.PENDING, "admin", 0)
    assert held.spec.admin_comment.startswith("urgent; alice is not in the group 42 on this host: `scontrol release")
    assert update_job(state, ALICE, str(job_id), priority=UNLIMITED).reply == Rejected(Refusal.ACCESS_DENIED)
    released = update_job(state, ROOT, str(job_id), priority=UNLIMITED).cluster
    assert owner.check_job_group(released.jobs[job_id].spec, released) is None


def test_releasing_ordinary_hold_does_not_verify_group(fake_user_database):
    state, job_id = add_pending_job(make_recorded_cluster(), priority=0)
    job = state.jobs[job_id]
    older = job.with_(spec=job.spec.with_(group_id=SHADOW_GID, group_proven=None))
    state = update_job(state.with_(jobs=state.jobs.set(job_id, older)), ROOT, str(job_id), priority=UNLIMITED).cluster
    assert state.jobs[job_id].priority
    assert owner.check_job_group(state.jobs[job_id].spec, state) is not None


@pytest.mark.parametrize("target", ["{}", "{}_1"])
def test_release_verifies_group_only_for_named_task_or_array(fake_user_database, target):
    state, job_id = hold_job_with_unverified_group(array="1-9")
    first = state.jobs[job_id].array.job_id
    state = update_job(state, ROOT, target.format(first), priority=UNLIMITED).cluster
    verified = {job.id: owner.check_job_group(job.spec, state) is None for job in state.jobs.values()}
    assert verified == {job_id: True, first: target == "{}"}

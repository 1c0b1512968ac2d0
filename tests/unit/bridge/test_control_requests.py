"""Tests of miscellaneous scontrol requests: job notifications, runtime settings and tokens."""

import dataclasses

import msgspec
import pytest

from flurm.bridge.admin_requests import Notify, Show
from flurm.bridge.handler_results import ManagerCall
from flurm.core.effects import Rejected
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.tables import put_job
from protocol import messages as wire
from protocol.auth import Authenticator, NoneSigner
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.field_constants import UpdateMode
from tests.support.bridge.request_helpers import (
    ALICE,
    BOB,
    CONFIG,
    ROOT,
    add_pending_job,
    dispatch,
    dispatch_request,
    make_recorded_cluster,
    make_request_context,
)


def notify_job(state: JobState, uid: int, **allocation_fields: object) -> object:
    """Send REQUEST_JOB_NOTIFY to a job in `state`. With `allocation_fields`, the job is an salloc job."""
    cluster_state, job_id = add_pending_job(make_recorded_cluster())
    job = cluster_state.jobs[job_id].with_(state=state)
    if allocation_fields:
        job = job.with_(
            script=job.script.with_(digest=None), spec=job.spec.with_(response_host="10.0.0.9", **allocation_fields)
        )
    cluster_state = put_job(cluster_state, job)
    message = wire.JobNotify(wire.StepId(job_id=job_id), "hello")
    return dispatch("REQUEST_JOB_NOTIFY", message, uid, state=cluster_state)


@pytest.mark.parametrize("uid", [ALICE, ROOT])
def test_owner_and_operator_can_notify_running_job(uid):
    result = notify_job(JobState.RUNNING, uid)
    assert isinstance(result, Notify) and result.text == "hello"


@pytest.mark.parametrize(
    ("state", "uid", "refusal"),
    [
        (JobState.RUNNING, BOB, Refusal.USER_ID_MISSING),
        (JobState.PENDING, ALICE, Refusal.DISABLED),
        (JobState.COMPLETED, ALICE, Refusal.ALREADY_DONE),
    ],
)
def test_notify_rejects_other_users_and_jobs_not_running(state, uid, refusal):
    assert notify_job(state, uid) == Rejected(refusal)


@pytest.mark.parametrize("state", [JobState.PENDING, JobState.RUNNING])
def test_allocation_can_be_notified_while_it_has_a_listener(state):
    assert isinstance(notify_job(state, ALICE, notice_port=4000), Notify)
    assert notify_job(state, ALICE, notice_port=0) == Rejected(Refusal.DISABLED)


def test_notify_rejects_unknown_job():
    message = wire.JobNotify(wire.StepId(job_id=4711), "hello")
    assert dispatch("REQUEST_JOB_NOTIFY", message, ROOT) == Rejected(Refusal.INVALID_JOB_ID)


@pytest.mark.parametrize(
    ("mode", "text", "expected"),
    [
        (UpdateMode.SET, "n3", "n3"),
        (UpdateMode.ADD, "n2,n3", "n1,n2,n3"),
        (UpdateMode.REMOVE, "n1", "n2"),
        (UpdateMode.SET, None, ""),
    ],
)
def test_suspend_exc_nodes_update_changes_reported_value(mode, text, expected):
    config = msgspec.structs.replace(CONFIG, slurm={"SuspendExcNodes": "n1,n2"})
    record = wire.SuspendExcUpdate(text, int(mode))
    request_context = dataclasses.replace(make_request_context(ROOT), config=config)
    result = dispatch_request(MessageType.REQUEST_SET_SUSPEND_EXC_NODES, record, request_context)
    assert result == Show("SuspendExcNodes", expected)
    assert dispatch("REQUEST_SET_SUSPEND_EXC_NODES", record, ALICE) == Rejected(Refusal.PERMISSION)


def test_only_admins_set_dampening_factor():
    record = wire.SetFsDampeningFactor(3)
    result = dispatch("REQUEST_SET_FS_DAMPENING_FACTOR", record, ROOT)
    assert result == Show("FairShareDampeningFactor", "3")
    assert dispatch("REQUEST_SET_FS_DAMPENING_FACTOR", record, ALICE) == Rejected(Refusal.PERMISSION)


@pytest.mark.parametrize(
    ("features", "active", "is_accepted"),
    [
        ("f1,b", None, True),
        ("b", None, False),
        (None, "z", False),
        (None, "f1", True),
        ("c", "c", True),
    ],
)
def test_active_features_must_be_subset_of_available(features, active, is_accepted):
    state = make_recorded_cluster()
    node = state.nodes["n1"].with_(features=("f1",), active_features=None)
    state = state.with_(nodes=state.nodes.set("n1", node))
    result = dispatch(
        "REQUEST_UPDATE_NODE", wire.NodeUpdate(node_names="n1", features=features, features_act=active), ROOT,
        state=state,
    )  # fmt: skip
    assert isinstance(result, ManagerCall) if is_accepted else result == Rejected(Refusal.ACTIVE_FEATURE_NOT_SUBSET)


def test_token_request_without_key_fails_in_release_specific_way():
    authority = Authenticator(NoneSigner(uid=ROOT, gid=0, host="ctl"))
    old, new = (
        dispatch("REQUEST_AUTH_TOKEN", wire.TokenRequest(lifespan=60), ROOT, release=release, authority=authority)
        for release in ("22.05", "24.11")
    )
    assert old == (MessageType.RESPONSE_AUTH_TOKEN, wire.TokenResponse(token=None))
    assert new == (MessageType.RESPONSE_SLURM_RC, wire.ReturnCode(int(Errno.ESLURM_PLUGIN_NOT_LOADED)))

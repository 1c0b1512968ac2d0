"""Tests of AuthInfo=use_client_ids: the token supplies the identity of a user unknown to the controller."""

from dataclasses import replace

import msgspec
import pytest

from flurm.bridge.nodes.identities import identity_for_nodes, job_user_identity
from flurm.core.versions import NEWEST_VERSION
from protocol.auth import Authenticator, TokenKey, TokenSigner, body_digest
from protocol.auth.authenticator import get_forwarded_identity
from protocol.auth.identity import TokenIdentity
from protocol.constants import AUTH_PLUGIN_SLURM, HASH_K12, MessageType
from protocol.frame import AuthSection, Frame
from protocol.messages import UserIdentity
from protocol.versions import NEWEST
from tests.support.bridge.request_helpers import (
    CONFIG,
    NOW_S,
    ROOT,
    dispatch_request,
    make_job_description,
    make_recorded_cluster,
    make_request_context,
)

UNKNOWN_UID = 54321
IDENTITY = TokenIdentity("carol", "Carol C", "/home/carol", "/bin/zsh", groups={"carol": UNKNOWN_UID, "lab": 3000})


def submit(uid, identity, version=NEWEST_VERSION):
    """Submit a job for the unknown user as `uid` with the given token identity, and return its JobSpec."""
    request_context = replace(
        make_request_context(uid, state=make_recorded_cluster().with_(machine_version=version)),
        client_identity=identity,
    )
    record = make_job_description(user_id=UNKNOWN_UID, group_id=UNKNOWN_UID)
    return dispatch_request(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, request_context).command.spec


def test_nodes_receive_identity_from_token():
    assert job_user_identity(submit(UNKNOWN_UID, IDENTITY)) == UserIdentity(
        UNKNOWN_UID, UNKNOWN_UID, "carol", "Carol C", "/home/carol", "/bin/zsh", [UNKNOWN_UID, 3000], ["carol", "lab"]
    )


def test_job_submitted_for_another_user_omits_submitters_identity():
    spec = submit(ROOT, TokenIdentity("root", groups={"root": 0}))
    assert (spec.user_name, job_user_identity(spec).gids) == (None, [])


@pytest.mark.parametrize(("parameter", "names"), [("enable_nss_slurm", ["carol", "lab"]), ("disable_send_gids", [])])
def test_launch_parameters_apply_to_token_identity(parameter, names):
    identity = identity_for_nodes(
        job_user_identity(submit(UNKNOWN_UID, IDENTITY)), msgspec.structs.replace(CONFIG, **{parameter: True})
    )
    assert (identity.gr_names, len(identity.gids)) == (names, len(names))


def test_identity_with_1000_groups_reaches_controller_and_leader():
    signer, msg_type = TokenSigner(TokenKey(b"k"), UNKNOWN_UID, UNKNOWN_UID, "c", "h"), MessageType.REQUEST_PING
    identity = TokenIdentity("carol", groups={f"department-of-something-{gid}": gid for gid in range(1000)})
    token = signer.issue_token("sack", bytes((HASH_K12,)) + body_digest(msg_type, b""), NEWEST, NOW_S, id=identity)
    frame = Frame(msg_type, NEWEST, 0, b"", AuthSection(AUTH_PLUGIN_SLURM, token))
    assert (
        Authenticator(signer).identify(frame, NOW_S).token_identity
        == get_forwarded_identity(frame, UNKNOWN_UID, UNKNOWN_UID).token_identity
        == identity
    )

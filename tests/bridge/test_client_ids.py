"""AuthInfo=use_client_ids: a job's user is who his token says, whom the controller need not know."""

from dataclasses import replace

import msgspec
import pytest

from flurm.bridge.nodes.identities import identity_told, user_of
from protocol.auth import Authority, TokenKey, TokenSigner, body_digest
from protocol.auth.authority import identified
from protocol.auth.identity import TokenIdentity
from protocol.constants import AUTH_PLUGIN_SLURM, HASH_K12, MessageType
from protocol.frame import AuthSection, Frame
from protocol.messages import UserIdentity
from protocol.versions import NEWEST
from tests.bridge.sent import CONFIG, NOW_S, ROOT, ask, cluster, context, description

STRANGER = 54321
TOLD = TokenIdentity("carol", "Carol C", "/home/carol", "/bin/zsh", groups={"carol": STRANGER, "lab": 3000})


def submitted(asker, told, version=2):
    asking = replace(context(asker, state=cluster().with_(machine_version=version)), told=told)
    record = description(user_id=STRANGER, group_id=STRANGER)
    return ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, asking).command.spec


def test_nodes_are_told_who_the_token_has_said():
    assert user_of(submitted(STRANGER, TOLD)) == UserIdentity(
        STRANGER, STRANGER, "carol", "Carol C", "/home/carol", "/bin/zsh", [STRANGER, 3000], ["carol", "lab"]
    )


def test_a_job_for_another_gets_nothing_of_who_has_submitted_it():
    spec = submitted(ROOT, TokenIdentity("root", groups={"root": 0}))
    assert (spec.user_name, user_of(spec).gids) == (None, [])


def test_nothing_is_written_that_an_older_controller_could_not_read():
    assert submitted(STRANGER, TOLD, version=1).login is None


@pytest.mark.parametrize(("word", "names"), [("enable_nss_slurm", ["carol", "lab"]), ("disable_send_gids", [])])
def test_launch_parameters_hold_for_him_too(word, names):
    told = identity_told(user_of(submitted(STRANGER, TOLD)), msgspec.structs.replace(CONFIG, **{word: True}))
    assert (told.gr_names, len(told.gids)) == (names, len(names))


def test_a_user_with_a_thousand_groups_is_known_to_the_controller_that_he_asks_and_to_the_leader():
    signer, kind = TokenSigner(TokenKey(b"k"), STRANGER, STRANGER, "c", "h"), MessageType.REQUEST_PING
    told = TokenIdentity("carol", groups={f"department-of-something-{gid}": gid for gid in range(1000)})
    token = signer.token("sack", bytes((HASH_K12,)) + body_digest(kind, b""), NEWEST, NOW_S, id=told)
    frame = Frame(kind, NEWEST, 0, b"", AuthSection(AUTH_PLUGIN_SLURM, token))
    assert Authority(signer).identify(frame, NOW_S).told == identified(frame, STRANGER, STRANGER).told == told

"""Credentials state their user's name, and a host on which that uid is someone else's refuses them."""

import pytest

from protocol.auth import munge
from protocol.auth.authenticator import Authenticator, UserNameConflict
from protocol.auth.identity import Identity, Signer
from protocol.auth.munge import MungeKey, inspect_credential, seal
from protocol.auth.munged import EncodeRequest, Munged
from protocol.frame import Frame
from protocol.versions import NEWEST

KEY, UID, NOW_S = MungeKey(bytes(range(128))), 1001, 1_800_000_000
PEER = Identity(UID, UID)


def host_with(users):
    return Authenticator(Signer(KEY, 0, 0), user_names=None if users is None else users.get)


def identify(host, name, uid=UID):
    auth = Signer(KEY, uid, uid, user_name=name).auth_section(1008, b"", NOW_S)
    return host.identify(Frame(1008, NEWEST, auth=auth), NOW_S)


def test_host_on_which_the_uid_has_another_name_refuses_and_names_both():
    with pytest.raises(UserNameConflict, match="uid 1001 of user alice belongs to bob on "):
        identify(host_with({UID: "bob"}), "alice")


@pytest.mark.parametrize(
    ("users", "stated", "expected"),
    [({UID: "alice"}, "alice", "alice"), ({}, "alice", "alice"), ({UID: "alice"}, None, "alice"), ({}, None, None)],
)
def test_name_comes_from_the_credential_or_else_from_this_host(users, stated, expected):
    assert identify(host_with(users), stated).name == expected


def test_user_is_only_a_uid_where_names_are_not_compared():
    assert identify(host_with(None), "alice") == Identity(UID, UID)


def test_root_is_root_under_any_name():
    assert identify(host_with({0: "toor"}), "root", uid=0) == Identity(0, 0)


def test_uid_of_an_operator_is_refused_to_another_user():
    host = host_with({UID: "erin"})
    host.privileged_user_name = {UID: "bob"}.get
    with pytest.raises(UserNameConflict, match="uid 1001 of user erin belongs to bob in accounting"):
        identify(host, "erin")


def test_request_on_behalf_of_a_user_states_that_users_name():
    signer = host_with({}).signer_as(Identity(UID, UID, name="alice"))
    assert inspect_credential(KEY, signer.auth_section(1008, b"", NOW_S).token).user_name == "alice"


@pytest.mark.parametrize(("users", "expected"), [({UID: "bob"}, "bob"), ({}, None)])
def test_client_of_the_munge_socket_cannot_choose_its_name(users, expected):
    response = Munged(KEY, user_names=users.get).handle(EncodeRequest(realm=b"user=alice"), PEER, NOW_S)
    assert inspect_credential(KEY, response.credential.decode()).user_name == expected


@pytest.mark.parametrize("size", [0, 1, 10, 16, 255])
def test_native_and_python_code_agree_on_a_credential_with_a_realm(size, monkeypatch):
    def round_trip():
        text = seal(KEY, b"payload", uid=UID, gid=UID, now_s=NOW_S, realm=b"r" * size, random=bytes)
        return text, inspect_credential(KEY, text), munge.get_credential_serial(text)

    native = round_trip()
    monkeypatch.setattr(munge, "core", None)
    assert round_trip() == native and native[1].realm == b"r" * size

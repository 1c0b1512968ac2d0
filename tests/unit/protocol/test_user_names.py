"""Credentials state their user's name, and a host on which that uid is someone else's refuses them."""

from types import SimpleNamespace

import pytest

from protocol.auth import munge
from protocol.auth.authenticator import Authenticator, UserNameConflict
from protocol.auth.identity import Identity, Signer
from protocol.auth.munge import MungeKey, inspect_credential, seal
from protocol.auth.munged import DecodeRequest, EncodeRequest, Munged, MungeErrno
from protocol.auth.realm import Realm
from protocol.frame import Frame
from protocol.versions import NEWEST

KEY, UID, NOW_S = MungeKey(bytes(range(128))), 1001, 1_800_000_000
PEER = Identity(UID, UID)


def host_with(users):
    return Authenticator(Signer(KEY, 0, 0), user_names=None if users is None else users.get)


def identify(host, name, uid=UID):
    auth = Signer(KEY, uid, uid, realm=Realm(user=name)).auth_section(1008, b"", NOW_S)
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
    assert Realm.decode(KEY, inspect_credential(KEY, signer.auth_section(1008, b"", NOW_S).token)) == Realm(
        user="alice"
    )


@pytest.mark.parametrize(("users", "expected"), [({UID: "bob"}, "bob"), ({}, None)])
def test_client_of_the_munge_socket_cannot_choose_its_name(users, expected):
    response = Munged(KEY, user_names=users.get).handle(EncodeRequest(realm=b"user=alice"), PEER, NOW_S)
    assert Realm.decode(KEY, inspect_credential(KEY, response.credential.decode())).user == expected


@pytest.mark.parametrize("size", [0, 1, 10, 16, 255])
def test_native_and_python_code_agree_on_a_credential_with_a_realm(size, monkeypatch):
    def round_trip():
        text = seal(KEY, b"payload", uid=UID, gid=UID, now_s=NOW_S, realm=b"r" * size, random=bytes)
        return text, inspect_credential(KEY, text), munge.get_credential_serial(text)

    native = round_trip()
    monkeypatch.setattr(munge, "core", None)
    assert round_trip() == native and native[1].realm == b"r" * size


def joined_socket(users):
    host = SimpleNamespace(name="n1", user_name=users.get, secondary_group=lambda uid, gid: None)
    return Munged(KEY, user_names=users.get, host=host)


def test_client_of_a_joined_hosts_socket_cannot_choose_a_host_group_or_reader():
    request = EncodeRequest(realm=Realm("n2", "alice", "sudo", "root").encode(KEY, UID, NOW_S, b""))
    response = joined_socket({UID: "bob"}).handle(request, PEER, NOW_S)
    assert Realm.decode(KEY, inspect_credential(KEY, response.credential.decode())) == Realm("n1", "bob")


@pytest.mark.parametrize(("uid", "error"), [(1002, MungeErrno.SUCCESS), (UID, MungeErrno.CRED_UNAUTHORIZED)])
def test_message_for_a_user_is_read_by_that_name_and_not_by_that_uid(uid, error):
    daemon = host_with({UID: "alice"})
    daemon.host = SimpleNamespace(name="n2")
    token = daemon.signer_for(UID).auth_section(1008, b"", NOW_S, UID).token
    socket = joined_socket({UID: "bob", 1002: "alice"})
    assert socket.handle(DecodeRequest(token.encode()), Identity(uid, uid), NOW_S).error == error


@pytest.mark.parametrize("name", ["alice" + "x" * 250, "x\nuser=alice"])
def test_name_that_does_not_fit_the_realm_is_left_out(name):
    text = seal(KEY, b"", uid=UID, gid=UID, now_s=NOW_S, realm=Realm("n1", name).encode(KEY, UID, NOW_S, b""))
    assert Realm.decode(KEY, inspect_credential(KEY, text)) == Realm("n1")

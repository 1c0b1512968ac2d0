"""Tests of the permissions for personal credentials, and of their lifetime."""

import json

import msgspec
import pytest

from flurm.bridge import extensions
from flurm.bridge.context import Context
from flurm.bridge.handler_results import ManagerCall
from flurm.config.records import Config
from flurm.core import personal_credentials as rules
from flurm.core.apply import apply
from flurm.core.commands import RedeemLoginCode, RotateKeys
from flurm.core.effects import Done, Rejected
from flurm.core.records.cluster import KeyRotation
from flurm.core.restore import prepare_restored_state
from flurm.slurm import name_service
from protocol.auth import Authenticator
from protocol.auth.authenticator import NoneSigner
from protocol.messages import ForwardData
from protocol.personal_credentials import (
    CODE_LIFETIME_S,
    ID_LENGTH,
    IssueRequest,
    ListRequest,
    RedeemRequest,
    RevokeRequest,
    digest_of,
)
from protocol.versions import NEWEST
from tests.support.core.world import EMPTY_CLUSTER

ROOT, ALICE, BOB, DAY_S = 0, 1001, 1002, 86_400
NAMES = {ROOT: "root", ALICE: "alice", BOB: "bob"}


@pytest.fixture(autouse=True)
def accounts(monkeypatch):
    ids = {key: (uid, uid) for uid, name in NAMES.items() for key in (uid, name)}
    monkeypatch.setattr(name_service, "uid_and_gid", ids.get)
    monkeypatch.setattr(name_service, "user_name", NAMES.get)


class Lab:
    def __init__(self, **settings):
        self.cluster, self.now_s, self.config = EMPTY_CLUSTER, 1000, Config(**{"remote_access": True} | settings)

    def send(self, uid, address, request, token=None):
        authority = Authenticator(NoneSigner(0, 0, "host"))
        context = Context(self.cluster, NEWEST, uid, uid, self.now_s, self.config, authority=authority, token=token)
        data = request if isinstance(request, bytes) else msgspec.json.encode(request)
        result = extensions.forward_data(ForwardData(address, len(data), data), context)
        if not isinstance(result, ManagerCall):
            return result
        outcome = apply(self.cluster, result.command)
        self.cluster = outcome.cluster
        return outcome.reply

    def issue(self, uid, code="code", user=None, **options):
        return self.send(uid, "/dev/null/flurm-code", IssueRequest(digest_of(code), user), **options)

    def redeem(self, secret="secret", code="code", uid=ROOT):
        return self.send(uid, "/dev/null/flurm-redeem", RedeemRequest(digest_of(code), digest_of(secret), "laptop"))

    def log_in(self, uid, secret="secret"):
        self.issue(uid)
        return self.redeem(secret)

    def owner_of(self, secret="secret"):
        found = rules.find(self.cluster, digest_of(secret), self.now_s, is_code=False)
        return found and found.user_id

    def list_users(self, uid, **options):
        result = self.send(uid, "/dev/null/flurm-credentials", ListRequest(**options))
        return result if isinstance(result, Rejected) else [row["user"] for row in json.loads(result[1].data)]

    def revoke(self, uid, secret="secret"):
        return self.send(uid, "/dev/null/flurm-credentials", RevokeRequest([digest_of(secret)[:ID_LENGTH]]))


def test_root_issues_a_code_for_a_named_user():
    lab = Lab()
    assert (lab.issue(ROOT, user="bob"), lab.redeem(), lab.owner_of()) == (Done(), Done(), BOB)


@pytest.mark.parametrize(
    ("settings", "uid", "options", "reason"),
    [
        ({}, ALICE, {"user": "bob"}, "only root"),
        ({}, ROOT, {}, "root cannot log in"),
        ({}, ROOT, {"user": "stranger"}, "knows no user"),
        ({}, ALICE, {"token": "jwt"}, "would outlast the token"),
        ({"remote_access": False}, ALICE, {}, "remote access is off"),
        ({"disable_token_creation": True}, ALICE, {}, "ask an administrator"),
    ],
)
def test_code_is_refused(settings, uid, options, reason):
    assert reason in Lab(**settings).issue(uid, **options).text


@pytest.mark.parametrize("data", [b"", b"\xff", b'{"digest": "short"}', b"[]"])
def test_malformed_request_is_refused(data):
    assert "malformed" in Lab().send(ALICE, "/dev/null/flurm-code", data)[1].err_msg


def test_user_who_saw_a_codes_digest_cannot_redeem_it():
    lab = Lab()
    lab.issue(ALICE)
    assert isinstance(lab.redeem(uid=BOB), Rejected)


def test_user_cannot_overwrite_a_credential():
    lab = Lab()
    lab.log_in(ALICE)
    assert isinstance(lab.issue(BOB, code="secret"), Rejected) and lab.owner_of() == ALICE


def test_code_expires():
    lab = Lab()
    lab.issue(ALICE)
    lab.now_s += CODE_LIFETIME_S
    assert lab.redeem().text == rules.INVALID_CODE


@pytest.mark.parametrize(("settings", "lifetime_s"), [({}, 90 * DAY_S), ({"max_token_lifespan": 60}, 60)])
def test_credential_expires(settings, lifetime_s):
    lab = Lab(**settings)
    lab.log_in(ALICE)
    lab.now_s += lifetime_s - 1
    assert lab.owner_of() == ALICE
    lab.now_s += 1
    assert lab.owner_of() is None


def test_codes_and_credentials_of_one_user_are_bounded():
    lab = Lab()
    for number in range(rules.MAX_PER_USER):
        lab.log_in(ALICE, f"secret{number}")
    assert "revoke one" in lab.log_in(ALICE).text
    for number in range(10):
        lab.issue(ALICE, f"code{number}")
    assert len(lab.cluster.personal_credentials) == rules.MAX_PER_USER + rules.MAX_CODES_PER_USER


def test_only_an_administrator_lists_other_users():
    lab = Lab()
    lab.log_in(ALICE)
    lab.log_in(BOB, "other")
    assert (lab.list_users(BOB), lab.list_users(ROOT, everyone=True)) == (["bob"], ["alice", "bob"])
    assert isinstance(lab.list_users(BOB, user="alice"), Rejected)
    assert isinstance(lab.list_users(BOB, everyone=True), Rejected)


@pytest.mark.parametrize(("uid", "owner"), [(ALICE, None), (ROOT, None), (BOB, ALICE)])
def test_only_the_owner_or_an_administrator_revokes(uid, owner):
    lab = Lab()
    lab.log_in(ALICE)
    lab.revoke(uid)
    assert lab.owner_of() == owner


def test_replacing_the_keys_revokes_all_credentials():
    lab = Lab()
    lab.log_in(ALICE)
    lab.cluster = apply(lab.cluster, RotateKeys(ROOT, KeyRotation("old", "new", 0, 0, 0), (), now_s=lab.now_s)).cluster
    assert lab.owner_of() is None


def test_restoring_a_backup_revives_no_credential():
    lab = Lab()
    lab.log_in(ALICE)
    backup = lab.cluster
    lab.revoke(ALICE)
    assert not prepare_restored_state(backup, lab.cluster).personal_credentials
    assert not prepare_restored_state(backup).personal_credentials


def test_no_code_is_issued_while_the_keys_are_replaced():
    lab = Lab()
    rotation = KeyRotation("old", "new", lab.now_s, lab.now_s + 10, lab.now_s + 20)
    lab.cluster = apply(lab.cluster, RotateKeys(ROOT, rotation, (), now_s=lab.now_s)).cluster
    assert "keys are being replaced" in lab.issue(ALICE).text


def test_secret_of_another_credential_cannot_be_taken_over():
    lab = Lab()
    lab.log_in(ALICE)
    lab.issue(BOB)
    command = RedeemLoginCode(BOB, digest_of("code"), digest_of("secret"), "laptop", DAY_S, now_s=lab.now_s)
    assert "already in use" in apply(lab.cluster, command).reply.text

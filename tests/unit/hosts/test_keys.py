"""Replacing the cluster's keys: who gets the new ones, and when the old ones end."""

import os
import time
from types import SimpleNamespace

import pytest

from flurm.client.credentials import current_user_credentials
from flurm.config import create_authenticator, key_file
from flurm.config.auth import JWT_KEY_FILE
from flurm.config.key_file import GRACE_S, NEXT_SUFFIX, MungeKeyFile, key_id
from flurm.config.records import Config
from flurm.controller.join import rotation
from flurm.controller.join.credential import HostCredential, check_public_key
from flurm.controller.join.messages import JoinRequest, JoinResponse, Step
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.apply import apply
from flurm.core.effects import Done, Rejected
from flurm.core.records.cluster import Cluster, EnrolledHost
from flurm.core.restore import prepare_restored_state
from flurm.core.versions import NEWEST_VERSION
from protocol.auth import ForgedCredential, MungeKey, TokenKey, make_user_token, seal, unseal

OLD, NEW = b"o" * 128, b"n" * 128


class Site:
    """A controller and two login hosts, of which `lost` is excluded from a rotation."""

    def __init__(self, age_s=0):
        self.cluster, self.now_s = Cluster(machine_version=NEWEST_VERSION), int(time.time()) - age_s
        self.credentials = {name: HostCredential() for name in ("controller/ctl", "login/good", "login/lost")}
        for host_id, credential in self.credentials.items():
            host = EnrolledHost(*host_id.split("/"), "10.0.0.1", 0, credential.public_key, key_id(OLD))
            self.commit(c.EnrolHost(now_s=self.now_s, host=host))
        self.commit(c.CreateJoinToken(now_s=self.now_s, user_id=0, id="t", expires_s=self.now_s + 999, uses=9))
        self.before = self.cluster
        recipients = [host for host in rotation.find_recipients(self.cluster, ["ctl"], OLD) if host.name != "lost"]
        self.command = rotation.build_command(self.cluster, recipients, OLD, self.now_s, replaces_ca=True)
        assert self.commit(self.command) is None

    def commit(self, command):
        self.cluster, reply, _ = apply(self.cluster, c.decode(c.encode(command)))
        return None if reply == Done() else JoinResponse(error=reply.text or reply.code.value)

    def fetch(self, host_id, credential):
        request = JoinRequest("", "x", "a", Step.FETCH, host_id=host_id, signature=credential.sign(host_id, "a"))
        host = rotation.authenticate(self.cluster, request)
        response = host and rotation.deliver(self.cluster, host, OLD, self.commit)
        return response and response.delivery and credential.unseal(response.delivery.sealed_keys)


def test_only_a_controller_gets_the_ca_and_jwt_keys():
    site = Site()
    controller, login = (site.fetch(name, site.credentials[name]) for name in ("controller/ctl", "login/good"))
    assert controller.munge_key == login.munge_key != OLD
    assert (bool(controller.ca_key), bool(controller.jwt_key), login.ca_key, login.jwt_key) == (True, True, b"", b"")


@pytest.mark.parametrize("claimed", ["login/lost", "login/good", "controller/ctl"])
def test_excluded_host_cannot_fetch_keys_under_any_name(claimed):
    site = Site()
    assert site.fetch(claimed, site.credentials["login/lost"]) is None
    assert site.fetch(claimed, HostCredential(OLD[:64])) is None


def test_stored_state_reveals_no_new_key():
    site = Site()
    keys, data = site.fetch("login/good", site.credentials["login/good"]), snapshot.dump(site.cluster)
    assert keys.munge_key not in bytes(data)
    for host in snapshot.load(data).hosts.values():
        with pytest.raises(ValueError, match="not encrypted to this host"):
            site.credentials["login/lost"].unseal(host.sealed_keys)


def test_only_a_controller_may_fetch_its_keys_late():
    site = Site(age_s=600)
    assert site.fetch("login/good", site.credentials["login/good"]) is None
    keys = site.fetch("controller/ctl", site.credentials["controller/ctl"])
    assert [host.name for host in rotation.find_recipients(site.cluster, ["ctl"], keys.munge_key)] == ["ctl"]


def test_rotation_revokes_join_tokens_and_admits_no_enrolment_or_second_rotation():
    site = Site()
    assert not site.cluster.join_tokens
    for command in (site.command, c.EnrolHost(now_s=site.now_s, host=site.before.hosts["login/lost"])):
        assert "being replaced" in site.commit(command).error


def test_ordinary_user_cannot_rotate():
    site = Site()
    assert isinstance(apply(site.before, site.command.with_(user_id=1001)).reply, Rejected)


def test_restored_backup_does_not_revive_a_revoked_credential():
    site = Site()
    assert "login/lost" not in prepare_restored_state(site.before, site.cluster).hosts


def test_removed_controller_and_hosts_from_before_a_change_by_hand_are_no_recipients():
    cluster = Site().before
    assert [host.name for host in rotation.find_recipients(cluster, [], OLD)] == ["good", "lost"]
    assert rotation.find_recipients(cluster, ["ctl"], NEW) == []


@pytest.mark.parametrize("public_key", [b"short", bytes(64)])
def test_unusable_public_key_is_refused(public_key):
    assert "invalid public key" in check_public_key(public_key)


def write_key(path, secret, age_s=0):
    path.touch(0o600)
    path.write_bytes(secret)
    os.utime(path, (time.time() - age_s,) * 2)


def accepts(key, secret):
    try:
        unseal(key, seal(MungeKey(secret), b"", uid=0, gid=0, now_s=0), now_s=0)
    except ForgedCredential:
        return False
    return True


@pytest.fixture
def key_path(tmp_path, monkeypatch):
    monkeypatch.setattr(key_file, "CHECK_INTERVAL_S", 0)
    write_key(tmp_path / "munge.key", OLD)
    return tmp_path / "munge.key"


def test_next_key_is_accepted_but_does_not_sign(key_path):
    key = MungeKeyFile(str(key_path))
    assert not accepts(key, NEW)
    write_key(key_path.with_name(key_path.name + NEXT_SUFFIX), NEW)
    assert (accepts(key, NEW), key.secret) == (True, OLD)


@pytest.mark.parametrize(("age_s", "is_accepted"), [(-9999, True), (GRACE_S, False)])
def test_previous_key_is_accepted_only_just_after_the_switch(key_path, age_s, is_accepted):
    key = MungeKeyFile(str(key_path))
    write_key(key_path, NEW, age_s)
    assert (accepts(key, OLD), key.secret) == (is_accepted, NEW)


def test_key_stays_in_use_while_its_file_is_incomplete(key_path):
    key = MungeKeyFile(str(key_path))
    write_key(key_path, b"")
    assert accepts(key, OLD)


def test_running_command_of_a_user_who_can_read_the_key_follows_it(key_path, monkeypatch):
    monkeypatch.delenv("SLURM_JWT", raising=False)
    signer = current_user_credentials(Config(state_dir=str(key_path.parent), munge_key=str(key_path))).signer
    write_key(key_path, NEW, GRACE_S)
    assert (accepts(signer.key, NEW), accepts(signer.key, OLD)) == (True, False)


def start(key_path, **settings):
    config = Config(state_dir=str(key_path.parent), munge_key=str(key_path), auth_alt_types=("jwt",), **settings)
    return create_authenticator(config, user_ids=lambda name: (0, 0), serves_users=True)


def is_valid(authority, token):
    try:
        authority.authenticate_token(token, 1)
    except ForgedCredential:
        return False
    return True


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_generated_jwt_key_survives_restarts_and_upgrades_but_not_a_new_munge_key(key_path, is_upgraded):
    if is_upgraded:
        write_key(key_path.with_name(JWT_KEY_FILE), b"j" * 128)
    token = make_user_token(TokenKey(b"j" * 128) if is_upgraded else start(key_path).jwt_key, "root", 1, 999)
    assert is_valid(start(key_path), token)
    write_key(key_path, NEW)
    fresh = make_user_token(start(key_path).jwt_key, "root", 1, 999)
    assert (is_valid(start(key_path), token), is_valid(start(key_path), fresh)) == (False, True)


@pytest.mark.parametrize("is_configured", [False, True])
def test_supplied_jwt_key_survives_a_new_munge_key(key_path, is_configured):
    path = key_path.with_name(JWT_KEY_FILE)
    write_key(path, b"j" * (128 if is_configured else 32))
    settings = {"jwt_key": str(path)} if is_configured else {}
    token = make_user_token(start(key_path, **settings).jwt_key, "root", 1, 999)
    write_key(key_path, NEW)
    assert is_valid(start(key_path, **settings), token)


@pytest.mark.parametrize(("age_s", "is_old"), [(-9999, True), (GRACE_S, False)])
def test_running_controller_signs_with_the_new_jwt_key_only_once_the_old_munge_key_has_ended(key_path, age_s, is_old):
    authority = start(key_path, host_role="controller")
    token, frame = (
        make_user_token(authority.jwt_key, "root", 1, 999),
        SimpleNamespace(auth=authority.signer.auth_section(1, b"", 0)),
    )
    write_key(key_path, NEW, age_s)
    assert (is_valid(authority, token), authority.is_key_still_accepted(frame)) == (is_old, is_old)

"""A controller turns the names for which hosts vouch into cluster ids, and speaks each host's ids in messages."""

import itertools
import re
from types import SimpleNamespace

import pytest

from flurm.bridge import host_ids
from flurm.config.records import Config
from flurm.controller import cluster_users
from flurm.core import commands as c
from flurm.core.users.rules import FIRST_SPARE_ID
from flurm.slurm import name_service
from flurm.slurm.cluster_accounts import latest_accounts
from flurm.util.user_names import NO_ACCOUNT_ID
from protocol import messages as wire
from protocol.auth.authenticator import UserNameConflict
from protocol.auth.identity import Identity, Origin
from protocol.chunked_body import make_body
from protocol.codec import pack
from protocol.constants import MessageType
from protocol.job_listing import HEADER
from protocol.schema import Record
from protocol.versions import NEWEST, Version
from tests.support.core.directory import account, report
from tests.support.core.world import ALICE, BOB, World


class Published:
    is_alone = False

    def __init__(self, world):
        self._world = world

    known_cluster = cluster = property(lambda self: self._world.cluster)


@pytest.fixture
def world(monkeypatch):
    world = World()
    report(world, "ctl", account("alice", ALICE, ("vision", 1100)), role="controller", bob=BOB)
    report(world, "n1", account("alice", BOB, ("vision", 1200)), bob=ALICE)
    report(world, "n2", bob=ALICE)
    monkeypatch.setattr(name_service, "_directory", lambda: None)
    monkeypatch.setattr(cluster_users.proposals, "propose", lambda system, command, gives_up: world.do(command))
    name_service.use_directory(latest_accounts(lambda: world.cluster))
    return world


@pytest.fixture
def users(world):
    return cluster_users.ClusterUsers(SimpleNamespace(env=SimpleNamespace(config=Config(), published=Published(world))))


def sender(name, uid, host="n1", group=None):
    return Identity(uid, uid, name=name, origin=Origin(host, uid, uid, group))


def test_sender_is_the_user_of_the_stated_name(users):
    alice = users.translate(sender("alice", BOB))
    assert (alice.uid, alice.gid, alice.stated_uid) == (ALICE, ALICE, BOB)


@pytest.mark.parametrize(("name", "uid", "gid"), [("alice", BOB, 1100), ("bob", ALICE, BOB)])
def test_chosen_group_counts_only_for_its_members(users, name, uid, gid):
    assert users.translate(sender(name, uid, group="vision")).gid == gid


def test_new_name_is_enrolled_and_gets_nobody_elses_uid(users):
    assert users.translate(sender("carol", ALICE)).uid == FIRST_SPARE_ID


@pytest.mark.parametrize("identity", [sender(None, ALICE), sender("root", 1005), Identity(ALICE, ALICE)])
def test_uid_without_a_usable_name_is_refused(users, identity):
    with pytest.raises(UserNameConflict):
        users.translate(identity)


def test_uid_without_a_name_is_a_cluster_uid_until_every_host_has_reported_its_accounts(world, users):
    world.cluster = world.cluster.with_(directory=(d := world.cluster.directory).with_(hosts=d.hosts.delete("n2")))
    assert users.translate(Identity(ALICE, ALICE)) == Identity(ALICE, ALICE)


def test_system_account_does_not_become_the_user_of_its_name(users):
    assert users.translate(sender("alice", 110)).uid == 110


def test_removed_user_is_refused_and_has_no_login(world, users):
    world.do(c.RemoveUser(0, "bob", now_s=1000))
    with pytest.raises(UserNameConflict, match="bob was removed"):
        users.check(BOB)
    assert name_service.uid_and_gid("bob") is None


def test_controller_resolves_users_and_groups_without_an_account_of_its_own(world):
    assert (name_service.user_name(ALICE), name_service.uid_of("bob")) == ("alice", BOB)
    assert name_service.groups_of(ALICE).intersection(["vision", "bob"]) == {"vision"}


def test_request_and_reply_have_the_ids_of_the_senders_host(users):
    view = host_ids.view_of(users.translate(sender("alice", BOB)))
    request = host_ids.to_cluster(wire.DbJobCond(userid_list=[str(ALICE), "0"], groupid_list=["1200"]), view)
    assert (request.userid_list, request.groupid_list) == ([str(BOB), "0"], ["1100"])
    cached = wire.JobInfoResponse(jobs=[wire.JobInfo(user_id=ALICE, group_id=1100)])
    assert host_ids.to_host(cached, view).jobs == [wire.JobInfo(user_id=BOB, group_id=1200)]
    assert cached.jobs[0].user_id == ALICE


@pytest.mark.parametrize("version", [Version.V22_05, NEWEST])
@pytest.mark.parametrize("count", [0, 3, 2400])
def test_encoded_job_listing_gets_the_ids_of_the_senders_host(users, version, count):
    view = host_ids.view_of(users.translate(sender("alice", BOB)))
    owners = itertools.cycle([(ALICE, 1100), (0, 0), (0, 1100)])
    jobs = [wire.JobInfo(name="x" * 200, user_id=uid, group_id=gid) for uid, gid in itertools.islice(owners, count)]
    chunks = [(pack(job, version),) for job in jobs]
    body = make_body(HEADER.pack(count, 5, 6), chunks, [len(record) for (record,) in chunks])
    expected = host_ids.to_host(wire.JobInfoResponse(count, 5, 6, jobs), view)
    assert bytes(host_ids.reply_to_host(MessageType.RESPONSE_JOB_INFO, body, version, view)) == pack(expected, version)


def test_user_whom_a_host_lacks_is_not_shown_as_its_account_with_that_uid(users):
    view = host_ids.view_of(users.translate(sender("bob", ALICE, "n2")))
    assert view.uids.to_host(ALICE) not in (ALICE, BOB)


def test_uid_that_a_host_has_not_reported_is_no_cluster_user(users):
    view = host_ids.view_of(sender(None, 0, "n2"))
    assert host_ids.to_cluster(wire.JobDescription(user_id=BOB), view).user_id == NO_ACCOUNT_ID


NOT_TRANSLATED = {
    # Between daemons, or translated by the node.
    "BatchComplete", "BatchLaunch", "CredentialBody", "FileBcast", "KillJob", "LaunchTasks", "PrologLaunch",
    "SbcastCredential", "UserIdentity", "DbdJobComplete", "DbdJobStart", "DbdNodeState", "DbdStepComplete",
    "DependencyMessage", "SiblingMessage",
    # The ids are those of system accounts, are ignored, or belong to features of a slurm.conf.
    "BuildInfoResponse", "NodeUpdate", "FrontEndInfo", "FrontEndUpdate", "DbWckey",
    "BurstBufferInfoResponseBuffers", "BurstBufferInfoResponseUse",
}  # fmt: skip


def records_below(base):
    return [kind for child in base.__subclasses__() for kind in (child, *records_below(child))]


def test_every_id_field_of_a_message_is_translated_or_exempt():
    is_id = re.compile(r"(^|_|req)(uid|gid)|user_?id|group_?id").search
    for kind in records_below(Record):
        if kind.__module__.startswith("protocol.messages.") and "stepmgr" not in kind.__module__:
            fields = host_ids.FIELDS.get(kind, host_ids.IdFields())
            missing = set(filter(is_id, kind.__struct_fields__)) - {*fields.uids, *fields.gids}
            assert not missing or kind.__name__ in NOT_TRANSLATED, kind
            assert {*fields.uids, *fields.gids, *fields.records} <= set(kind.__struct_fields__), kind

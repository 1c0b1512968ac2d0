"""Tests of permissions in accounting client sessions, and of concurrent changes to the registry."""

import re

import pytest
from msgspec.structs import replace

from flurm.accounting import uids
from flurm.accounting.requests import REQUESTS, Role
from flurm.bridge.context import Context
from flurm.bridge.jobs.owner import authorize_owner
from flurm.bridge.shares import share_info
from flurm.core import commands as c
from flurm.core.effects import Done, Rejected
from flurm.net.persistent import PersistentRpcError
from protocol import messages as w
from protocol.codec import body_class
from protocol.constants import INFINITE
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import PurgeFlag
from protocol.errno import Errno
from protocol.versions import NEWEST, Version
from tests.support.accounting.harness import ANN, BEN, AccountingHarness, user_filter
from tests.support.waiting import wait_until


def error_code(client, *request):
    """Send a request and return its Slurm error number, or 0 on success."""
    try:
        client(*request)
    except PersistentRpcError as error:
        return error.code
    return 0


@pytest.mark.parametrize("role", [Role.ANYBODY, Role.COORDINATORS, Role.OPERATORS, Role.ADMINISTRATORS])
def test_requests_above_callers_privilege_are_denied(harness, role):
    harness.add("physics", "ann", admin_level={Role.OPERATORS: 2, Role.ADMINISTRATORS: 3}.get(role, 0))
    if role is Role.COORDINATORS:
        harness.add_coordinator("physics", "ann")
    forbidden = [
        msg_type for msg_type, request in REQUESTS.items() if [*Role].index(request.role) > [*Role].index(role)
    ]
    assert {error_code(harness.client(ANN), msg_type) for msg_type in forbidden} == {Errno.ESLURM_ACCESS_DENIED}


@pytest.mark.parametrize("uid", [0, BEN])
def test_empty_requests_get_replies_and_change_nothing_without_commit(harness, uid):
    harness.add("physics", "ann")
    harness.run(user=ANN)
    before = harness.registry()
    for msg_type in set(Dbd) - {Dbd.DBD_ROLL_USAGE}:
        error_code(
            harness.client(uid), msg_type, msg_type in REQUESTS and body_class(msg_type) and body_class(msg_type)()
        )
    assert harness.registry() == before and len(harness.sacct()) == 1


@pytest.mark.parametrize("clusters", [None, ["test"]])
def test_empty_user_filter_does_not_promote_all_users(harness, clusters):
    harness.add("physics", "ann")
    empty_filter = w.DbUserCond(0, w.DbAssocCond(cluster_list=clusters, user_list=[]))
    request = w.DbdModifyUsers(empty_filter, w.DbUser(admin_level=3))
    assert error_code(harness.client(), Dbd.DBD_MODIFY_USERS, request) == Errno.SLURM_NO_CHANGE_IN_DATA


def test_coordinator_is_confined_to_own_subtree(harness):
    harness.add("physics", "ann")
    harness.add("optics", parent="physics")
    harness.add("biology", "ben")
    harness.add_coordinator("physics", "ann")
    more_shares, reparent = w.DbAssocMembers(shares_raw=99), w.DbAssocMembers(parent_acct="physics")
    for request in (
        (Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(w.DbAssocCond(["physics"]), more_shares)),
        (Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(w.DbAssocCond(["biology"]), reparent)),
        (Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(w.DbAssocCond(["optics"]), replace(reparent, parent_acct="root"))),
        (Dbd.DBD_ADD_ACCOUNT_COORDS, w.DbdAccountCoords(["biology"], user_filter("ann"))),
        (Dbd.DBD_ADD_ASSOCS, w.DbdAssocs([w.DbAssocMembers(acct="biology", cluster="cluster", user="ann")])),
        (Dbd.DBD_ADD_USERS, w.DbdUsers([w.DbUser(3, name="friend")])),
        (Dbd.DBD_MODIFY_USERS, w.DbdModifyUsers(user_filter("ben"), w.DbUser(default_acct="biology"))),
        (Dbd.DBD_REMOVE_USERS, user_filter("ben")),
    ):
        assert error_code(harness.client(ANN), *request) == Errno.ESLURM_ACCESS_DENIED, request


@pytest.mark.parametrize(
    ("version", "default_qos_error", "limit_error"),
    [
        (Version.V22_05, Errno.ESLURM_INVALID_QOS, Errno.ESLURM_ACCESS_DENIED),
        (Version.V24_11, Errno.ESLURM_NO_REMOVE_DEFAULT_QOS, Errno.ESLURM_COORD_NO_INCREASE_JOB_LIMIT),
    ],
)
def test_error_number_is_closest_one_known_to_client_release(harness, version, default_qos_error, limit_error):
    def add_assoc_request(**values):
        return Dbd.DBD_ADD_ASSOCS, w.DbdAssocs([w.DbAssocMembers(acct="physics", cluster="cluster", **values)])

    harness.add("physics", "ann")
    harness.add("biology", "ben")
    harness.add_coordinator("physics", "ann")
    root = harness.client()
    root(Dbd.DBD_ADD_QOS, w.DbdQosList([w.DbQos(name="long")]))
    root()
    assert (
        error_code(harness.client(version=version), *add_assoc_request(user="ben", def_qos_id=2)) == default_qos_error
    )
    assert (
        error_code(harness.client(ANN, version=version), *add_assoc_request(user="ben", qos_list=["2"])) == limit_error
    )


def test_user_may_only_set_own_default_qos_to_an_allowed_one(harness):
    def modify_request(*users, **values):
        return Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(w.DbAssocCond(user_list=[*users]), w.DbAssocMembers(**values))

    harness.add("physics", "ann", "ben")
    root, ann = harness.client(), harness.client(ANN)
    root(Dbd.DBD_ADD_QOS, w.DbdQosList([w.DbQos(name="long"), w.DbQos(name="urgent")]))
    root(*modify_request("ann", "ben", qos_list=["+2"], max_jobs=1))
    root()
    assert error_code(ann, *modify_request("ann", def_qos_id=3)) == Errno.ESLURM_NO_REMOVE_DEFAULT_QOS
    for extra in ({"max_jobs": INFINITE}, {"max_tres_pj": "1=-1"}, {"qos_list": [""]}, {"comment": ""}):
        assert error_code(ann, *modify_request("ann", def_qos_id=2, **extra)) == Errno.ESLURM_ACCESS_DENIED, extra
    for names in (["ben"], ["ann", "ben"], ["nobody"], []):
        assert error_code(ann, *modify_request(*names, def_qos_id=2)) == Errno.ESLURM_ACCESS_DENIED, names
    ann(*modify_request("ann", def_qos_id=2))
    ann()
    assert [harness.job(harness.submit(user=uid)).spec.qos for uid in (ANN, BEN)] == ["long", "normal"]


def test_coordinator_cannot_change_default_account_of_outside_user(harness):
    harness.add("physics", "ann")
    harness.add("biology", "ben")
    harness.add_coordinator("physics", "ann")
    default_assoc = w.DbdAssocs([w.DbAssocMembers(acct="physics", cluster="cluster", user="ben", is_def=1)])
    assert error_code(harness.client(ANN), Dbd.DBD_ADD_ASSOCS, default_assoc) == Errno.ESLURM_ACCESS_DENIED


def test_coordinator_cannot_gain_account_through_another_cluster(harness):
    harness.add("biology", "ben")
    (root := harness.client())(Dbd.DBD_ADD_CLUSTERS, w.DbdClusters([w.DbCluster(name="other")]))
    root()
    harness.add("physics", "ann")
    harness.add_coordinator("physics", "ann")
    subaccount = w.DbdAssocs([w.DbAssocMembers(acct="biology", cluster="other", parent_acct="physics")])
    assert error_code(harness.client(ANN), Dbd.DBD_ADD_ASSOCS, subaccount) == Errno.ESLURM_ACCESS_DENIED
    root(Dbd.DBD_ADD_ASSOCS, subaccount)
    root()
    self_grant = w.DbdAccountCoords(["biology"], user_filter("ann"))
    assert error_code(harness.client(ANN), Dbd.DBD_ADD_ACCOUNT_COORDS, self_grant) == Errno.ESLURM_ACCESS_DENIED


def test_operator_cannot_rename_administrator(harness):
    harness.add("physics", "ann", admin_level=2)
    harness.add("physics", "boss", admin_level=3)
    renamed = w.DbdModifyUsers(user_filter("boss"), w.DbUser(name="ben"))
    assert error_code(harness.client(ANN), Dbd.DBD_MODIFY_USERS, renamed) == Errno.ESLURM_ACCESS_DENIED


def test_administrator_can_update_any_job_but_not_impersonate_owner(harness):
    harness.add("physics", "ann", admin_level=3)
    job = harness.submit(user=0)
    assert (
        harness.update(job, ANN, priority=0) == harness.do(c.UpdateNode(ANN, "n1", "drain", "x", now_s=1000)) == Done()
    )
    for reply in (
        harness.update(job, ANN, std_out="/etc/passwd"),
        harness.update(job, ANN, name="../../etc/passwd"),
        harness.do(c.CreateJoinToken(ANN, "id", 2000, 1, now_s=1000)),
        authorize_owner(w.JobDescription(user_id=0, group_id=0), Context(harness.cluster, NEWEST, ANN, ANN, 1000)),
    ):
        assert isinstance(reply, Rejected)


@pytest.mark.keys("PrivateData.usage")
def test_private_jobs_and_usage_are_visible_to_owners_and_coordinators(tmp_path):
    harness = AccountingHarness(tmp_path, PrivateData="jobs,usage")
    harness.add("physics", "ann", "ben")
    harness.run(user=ANN)
    harness.run(user=BEN)
    harness.client()(Dbd.DBD_ROLL_USAGE, w.DbdRollUsage(start=1, end=7200))

    def visible_to_ann():
        """Return the names that ann sees in sacct, in association usage and in sshare."""
        assocs = harness.client(ANN)(Dbd.DBD_GET_ASSOCS, w.DbAssocCond(with_usage=1, usage_start=-3600, usage_end=7200))
        _, shares = share_info(w.SharesRequest(), Context(harness.cluster, NEWEST, ANN, ANN, 2000, harness.config))
        with_usage = [record.user for record in assocs if record.accounting_list]
        return (
            [record.user for record in harness.sacct(ANN)],
            with_usage,
            [record.name for record in shares.assoc_shares_list],
        )

    assert visible_to_ann() == (["ann"], ["ann"], ["ann"])
    harness.add_coordinator("physics", "ann")
    assert visible_to_ann() == (["ann", "ben"], [None, "ann", "ben"], ["physics", "ann", "ben"])


def test_interleaved_transactions_both_commit(harness):
    first = harness.client()
    first(Dbd.DBD_ADD_ACCOUNTS_COND, w.DbdAddAccounts(w.DbAddAssocCond(["arts"])))
    harness.add("physics")
    first()
    assert [(record.acct, record.id) for record in first(Dbd.DBD_GET_ASSOCS, w.DbAssocCond())[2:]] == [
        ("arts", 4),
        ("physics", 3),
    ]


def test_removal_fails_if_it_matches_more_records_than_were_shown(harness):
    harness.add("physics", "ann")
    first = harness.client()
    first(Dbd.DBD_REMOVE_ASSOCS, w.DbAssocCond(["physics"]))
    harness.add("physics", "ben")
    with pytest.raises(PersistentRpcError, match="more records than were shown"):
        first()
    assert harness.registry().association("cluster", "physics", "ann")


def test_qos_cannot_be_removed_while_a_job_uses_it(harness):
    client, high = harness.client(), w.DbQosCond(name_list=["high"])
    client(Dbd.DBD_ADD_QOS, w.DbdQosList([w.DbQos(name="high")]))
    client()
    job = harness.start(digest="script", qos="high")
    assert error_code(harness.client(), Dbd.DBD_REMOVE_QOS, high) == Errno.ESLURM_JOBS_RUNNING_ON_ASSOC
    harness.end(job)
    assert harness.client()(Dbd.DBD_REMOVE_QOS, high) == ["high"]


def test_account_cannot_move_below_its_descendant(harness):
    harness.add("physics")
    harness.add("optics", parent="physics")
    move = w.DbdModifyAssocs(w.DbAssocCond(["physics"]), w.DbAssocMembers(parent_acct="optics"))
    assert error_code(harness.client(), Dbd.DBD_MODIFY_ASSOCS, move) == Errno.ESLURM_INVALID_ACCOUNT


def test_uid_is_resolved_when_user_later_appears_on_host(harness, monkeypatch):
    harness.add("physics", "carl", admin_level=2)
    monkeypatch.setattr("flurm.slurm.name_service.uid_of", {"root": 0, "carl": 71003}.get)
    harness._uid_resolver._due_s[uids.FULL_SCAN_INTERVAL_S] = 0
    wait_until(lambda: (harness.run_maintenance(), harness.registry().user_by_uid(71003))[1])
    assert harness.registry().user_by_uid(71003).admin_level == 2


def test_duplicate_account_message_ends_with_newline(harness):
    harness.add("twice")
    with pytest.raises(PersistentRpcError) as error:
        harness.client()(Dbd.DBD_ADD_ACCOUNTS_COND, w.DbdAddAccounts(w.DbAddAssocCond(["twice"])))
    assert re.fullmatch(r"Already existing account twice on cluster \w+\n", error.value.text)


def test_archive_round_trips_through_non_utf8_directory(harness, tmp_path):
    harness.run()
    harness.now_s += 100_000
    archive_dir, age = f"{tmp_path}/gr\U0010fefcn", 1 | PurgeFlag.HOURS | PurgeFlag.ARCHIVE
    harness.client()(
        Dbd.DBD_ARCHIVE_DUMP, w.DbArchiveCond(archive_dir=archive_dir, job_cond=w.DbJobCond(), purge_job=age)
    )
    assert not harness.sacct()
    for file in (tmp_path / "gr\udcfcn").iterdir():
        harness.client()(Dbd.DBD_ARCHIVE_LOAD, w.DbArchive(archive_file=f"{archive_dir}/{file.name}"))
    assert len(harness.sacct()) == 1

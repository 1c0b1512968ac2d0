"""Who may do and see what, and clients that change the registry at the same time."""

import re

import pytest
from msgspec.structs import replace

from flurm.accounting import uids
from flurm.accounting.requests import REQUESTS, Who
from flurm.bridge.context import Context
from flurm.bridge.jobs.owner import owner_of
from flurm.bridge.shares import share_info
from flurm.core import commands as c
from flurm.core.effects import Done, Rejected
from flurm.net.persistent import TurnedDown
from protocol import messages as w
from protocol.codec import body_class
from protocol.constants import INFINITE
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import PurgeFlag
from protocol.errno import Errno
from protocol.versions import NEWEST, Version
from tests.accounting.ledger import ANN, BEN, Ledger, named
from tests.application.controllers import until


def code(ask, *request):
    try:
        ask(*request)
    except TurnedDown as refusal:
        return refusal.number
    return 0


@pytest.mark.parametrize("he", [Who.ANYBODY, Who.COORDINATORS, Who.OPERATORS, Who.ADMINISTRATORS])
def test_every_request_is_refused_to_whom_it_is_not_for(ledger, he):
    ledger.add("physics", "ann", level={Who.OPERATORS: 2, Who.ADMINISTRATORS: 3}.get(he, 0))
    if he is Who.COORDINATORS:
        ledger.coordinate("physics", "ann")
    above = [number for number, request in REQUESTS.items() if [*Who].index(request.who) > [*Who].index(he)]
    assert {code(ledger.client(ANN), number) for number in above} == {Errno.ESLURM_ACCESS_DENIED}


@pytest.mark.parametrize("uid", [0, BEN])
def test_a_request_that_says_nothing_is_answered_and_changes_nothing_without_a_commit(ledger, uid):
    ledger.add("physics", "ann")
    ledger.run(user=ANN)
    before = ledger.registry()
    for number in set(Dbd) - {Dbd.DBD_ROLL_USAGE}:
        code(ledger.client(uid), number, number in REQUESTS and body_class(number) and body_class(number)())
    assert ledger.registry() == before and len(ledger.sacct()) == 1


@pytest.mark.parametrize("clusters", [None, ["test"]])
def test_users_that_are_not_named_do_not_all_become_administrators(ledger, clusters):
    ledger.add("physics", "ann")
    everybody = w.DbUserCond(0, w.DbAssocCond(cluster_list=clusters, user_list=[]))
    request = w.DbdModifyUsers(everybody, w.DbUser(admin_level=3))
    assert code(ledger.client(), Dbd.DBD_MODIFY_USERS, request) == Errno.SLURM_NO_CHANGE_IN_DATA


def test_a_coordinator_keeps_below_his_account(ledger):
    ledger.add("physics", "ann")
    ledger.add("optics", parent="physics")
    ledger.add("biology", "ben")
    ledger.coordinate("physics", "ann")
    more, under = w.DbAssocMembers(shares_raw=99), w.DbAssocMembers(parent_acct="physics")
    for request in (
        (Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(w.DbAssocCond(["physics"]), more)),
        (Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(w.DbAssocCond(["biology"]), under)),
        (Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(w.DbAssocCond(["optics"]), replace(under, parent_acct="root"))),
        (Dbd.DBD_ADD_ACCOUNT_COORDS, w.DbdAccountCoords(["biology"], named("ann"))),
        (Dbd.DBD_ADD_ASSOCS, w.DbdAssocs([w.DbAssocMembers(acct="biology", cluster="cluster", user="ann")])),
        (Dbd.DBD_ADD_USERS, w.DbdUsers([w.DbUser(3, name="friend")])),
        (Dbd.DBD_MODIFY_USERS, w.DbdModifyUsers(named("ben"), w.DbUser(default_acct="biology"))),
        (Dbd.DBD_REMOVE_USERS, named("ben")),
    ):
        assert code(ledger.client(ANN), *request) == Errno.ESLURM_ACCESS_DENIED, request


@pytest.mark.parametrize(
    ("version", "no_default", "too_much"),
    [
        (Version.V22_05, Errno.ESLURM_INVALID_QOS, Errno.ESLURM_ACCESS_DENIED),
        (Version.V24_11, Errno.ESLURM_NO_REMOVE_DEFAULT_QOS, Errno.ESLURM_COORD_NO_INCREASE_JOB_LIMIT),
    ],
)
def test_a_refusal_has_the_closest_number_for_which_the_client_has_words(ledger, version, no_default, too_much):
    def new(**values):
        return Dbd.DBD_ADD_ASSOCS, w.DbdAssocs([w.DbAssocMembers(acct="physics", cluster="cluster", **values)])

    ledger.add("physics", "ann")
    ledger.add("biology", "ben")
    ledger.coordinate("physics", "ann")
    root = ledger.client()
    root(Dbd.DBD_ADD_QOS, w.DbdQosList([w.DbQos(name="long")]))
    root()
    assert code(ledger.client(version=version), *new(user="ben", def_qos_id=2)) == no_default
    assert code(ledger.client(ANN, version=version), *new(user="ben", qos_list=["2"])) == too_much


def test_a_user_chooses_his_own_default_qos_among_those_he_has_and_nothing_else(ledger):
    def of(*users, **values):
        return Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(w.DbAssocCond(user_list=[*users]), w.DbAssocMembers(**values))

    ledger.add("physics", "ann", "ben")
    root, ann = ledger.client(), ledger.client(ANN)
    root(Dbd.DBD_ADD_QOS, w.DbdQosList([w.DbQos(name="long"), w.DbQos(name="urgent")]))
    root(*of("ann", "ben", qos_list=["+2"], max_jobs=1))
    root()
    assert code(ann, *of("ann", def_qos_id=3)) == Errno.ESLURM_NO_REMOVE_DEFAULT_QOS
    for more in ({"max_jobs": INFINITE}, {"max_tres_pj": "1=-1"}, {"qos_list": [""]}, {"comment": ""}):
        assert code(ann, *of("ann", def_qos_id=2, **more)) == Errno.ESLURM_ACCESS_DENIED, more
    for whose in (["ben"], ["ann", "ben"], ["nobody"], []):
        assert code(ann, *of(*whose, def_qos_id=2)) == Errno.ESLURM_ACCESS_DENIED, whose
    ann(*of("ann", def_qos_id=2))
    ann()
    assert [ledger.job(ledger.submit(user=each)).spec.qos for each in (ANN, BEN)] == ["long", "normal"]


def test_a_coordinator_does_not_draw_a_strangers_jobs_into_his_account(ledger):
    ledger.add("physics", "ann")
    ledger.add("biology", "ben")
    ledger.coordinate("physics", "ann")
    his_default = w.DbdAssocs([w.DbAssocMembers(acct="physics", cluster="cluster", user="ben", is_def=1)])
    assert code(ledger.client(ANN), Dbd.DBD_ADD_ASSOCS, his_default) == Errno.ESLURM_ACCESS_DENIED


def test_a_coordinator_does_not_gain_an_account_by_way_of_another_cluster(ledger):
    ledger.add("biology", "ben")
    (root := ledger.client())(Dbd.DBD_ADD_CLUSTERS, w.DbdClusters([w.DbCluster(name="other")]))
    root()
    ledger.add("physics", "ann")
    ledger.coordinate("physics", "ann")
    below_his = w.DbdAssocs([w.DbAssocMembers(acct="biology", cluster="other", parent_acct="physics")])
    assert code(ledger.client(ANN), Dbd.DBD_ADD_ASSOCS, below_his) == Errno.ESLURM_ACCESS_DENIED
    root(Dbd.DBD_ADD_ASSOCS, below_his)
    root()
    himself = w.DbdAccountCoords(["biology"], named("ann"))
    assert code(ledger.client(ANN), Dbd.DBD_ADD_ACCOUNT_COORDS, himself) == Errno.ESLURM_ACCESS_DENIED


def test_an_operator_does_not_take_the_place_of_an_administrator(ledger):
    ledger.add("physics", "ann", level=2)
    ledger.add("physics", "boss", level=3)
    renamed = w.DbdModifyUsers(named("boss"), w.DbUser(name="ben"))
    assert code(ledger.client(ANN), Dbd.DBD_MODIFY_USERS, renamed) == Errno.ESLURM_ACCESS_DENIED


def test_an_administrator_changes_anybodys_job_but_never_acts_in_his_name(ledger):
    ledger.add("physics", "ann", level=3)
    job = ledger.submit(user=0)
    assert ledger.update(job, ANN, priority=0) == ledger.do(c.UpdateNode(ANN, "n1", "drain", "x", now_s=1000)) == Done()
    for reply in (
        ledger.update(job, ANN, std_out="/etc/passwd"),
        ledger.update(job, ANN, name="../../etc/passwd"),
        ledger.do(c.CreateJoinToken(ANN, "id", 2000, 1, now_s=1000)),
        owner_of(w.JobDescription(user_id=0, group_id=0), Context(ledger.cluster, NEWEST, ANN, ANN, 1000)),
    ):
        assert isinstance(reply, Rejected)


@pytest.mark.keys("PrivateData.usage")
def test_private_jobs_and_usage_are_for_their_owners_and_coordinators(tmp_path):
    ledger = Ledger(tmp_path, PrivateData="jobs,usage")
    ledger.add("physics", "ann", "ben")
    ledger.run(user=ANN)
    ledger.run(user=BEN)
    ledger.client()(Dbd.DBD_ROLL_USAGE, w.DbdRollUsage(start=1, end=7200))

    def seen():
        places = ledger.client(ANN)(Dbd.DBD_GET_ASSOCS, w.DbAssocCond(with_usage=1, usage_start=-3600, usage_end=7200))
        _, shares = share_info(w.SharesRequest(), Context(ledger.cluster, NEWEST, ANN, ANN, 2000, ledger.config))
        with_usage = [each.user for each in places if each.accounting_list]
        return [each.user for each in ledger.sacct(ANN)], with_usage, [each.name for each in shares.assoc_shares_list]

    assert seen() == (["ann"], ["ann"], ["ann"])
    ledger.coordinate("physics", "ann")
    assert seen() == (["ann", "ben"], [None, "ann", "ben"], ["physics", "ann", "ben"])


def test_drafts_that_are_committed_one_after_the_other_both_count(ledger):
    first = ledger.client()
    first(Dbd.DBD_ADD_ACCOUNTS_COND, w.DbdAddAccounts(w.DbAddAssocCond(["arts"])))
    ledger.add("physics")
    first()
    assert [(each.acct, each.id) for each in first(Dbd.DBD_GET_ASSOCS, w.DbAssocCond())[2:]] == [
        ("arts", 4),
        ("physics", 3),
    ]


def test_a_removal_takes_no_more_than_was_shown(ledger):
    ledger.add("physics", "ann")
    first = ledger.client()
    first(Dbd.DBD_REMOVE_ASSOCS, w.DbAssocCond(["physics"]))
    ledger.add("physics", "ben")
    with pytest.raises(TurnedDown, match="more records than were shown"):
        first()
    assert ledger.registry().association("cluster", "physics", "ann")


def test_a_qos_stays_for_as_long_as_a_job_has_it(ledger):
    ask, high = ledger.client(), w.DbQosCond(name_list=["high"])
    ask(Dbd.DBD_ADD_QOS, w.DbdQosList([w.DbQos(name="high")]))
    ask()
    job = ledger.start(digest="script", qos="high")
    assert code(ledger.client(), Dbd.DBD_REMOVE_QOS, high) == Errno.ESLURM_JOBS_RUNNING_ON_ASSOC
    ledger.end(job)
    assert ledger.client()(Dbd.DBD_REMOVE_QOS, high) == ["high"]


def test_no_account_moves_below_itself(ledger):
    ledger.add("physics")
    ledger.add("optics", parent="physics")
    move = w.DbdModifyAssocs(w.DbAssocCond(["physics"]), w.DbAssocMembers(parent_acct="optics"))
    assert code(ledger.client(), Dbd.DBD_MODIFY_ASSOCS, move) == Errno.ESLURM_INVALID_ACCOUNT


def test_a_user_whom_the_host_learns_of_later_gets_his_number(ledger, monkeypatch):
    ledger.add("physics", "carl", level=2)
    monkeypatch.setattr("flurm.bridge.users.uid_of", {"root": 0, "carl": 71003}.get)
    ledger._uids._due_s[uids.ALL_S] = 0
    until(lambda: (ledger.go_on(), ledger.registry().user_with(71003))[1])
    assert ledger.registry().user_with(71003).admin_level == 2


def test_what_is_said_of_an_account_that_is_added_twice_ends_its_line(ledger):
    ledger.add("twice")
    with pytest.raises(TurnedDown) as told:
        ledger.client()(Dbd.DBD_ADD_ACCOUNTS_COND, w.DbdAddAccounts(w.DbAddAssocCond(["twice"])))
    assert re.fullmatch(r"Already existing account twice on cluster \w+\n", told.value.text)


def test_an_archive_goes_to_and_comes_from_a_folder_whose_name_is_not_utf8(ledger, tmp_path):
    ledger.run()
    ledger.now_s += 100_000
    kept, age = f"{tmp_path}/gr\U0010fefcn", 1 | PurgeFlag.HOURS | PurgeFlag.ARCHIVE
    ledger.client()(Dbd.DBD_ARCHIVE_DUMP, w.DbArchiveCond(archive_dir=kept, job_cond=w.DbJobCond(), purge_job=age))
    assert not ledger.sacct()
    for file in (tmp_path / "gr\udcfcn").iterdir():
        ledger.client()(Dbd.DBD_ARCHIVE_LOAD, w.DbArchive(archive_file=f"{kept}/{file.name}"))
    assert len(ledger.sacct()) == 1

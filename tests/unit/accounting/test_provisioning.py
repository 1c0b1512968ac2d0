"""Tests of the sacctmgr output and exit codes that provisioning scripts see on first and repeated runs."""

from types import SimpleNamespace

import pytest

from flurm.client.sacctmgr import fields
from flurm.client.sacctmgr.changes import request_change
from flurm.client.sreport.query import ReportQuery
from flurm.net.persistent import PersistentRpcError
from flurm.slurm import tres
from flurm.slurm.periods import day_start
from protocol import messages as wire
from protocol.constants import INFINITE64
from protocol.constants import DbdMessageType as Dbd
from tests.support.accounting.fixtures import sacctmgr
from tests.support.accounting.harness import UIDS

__all__ = ["sacctmgr"]  # Fixtures.


@pytest.mark.parametrize(
    ("line", "first", "second"),
    [
        ("add account arts", " Adding Account(s)", " Nothing new added."),
        ("add user eve account=lab", " Adding User(s)", " Nothing new added."),
        ("add qos fast", " Adding QOS(s)", " Nothing new added."),
        ("add cluster far", " Adding Cluster(s)", " This cluster far already exists.  Not adding."),
        ("modify account shop set parent=lab", " Modified account associations...", " Nothing modified"),
        ("delete user ann", " Deleting users...", " Nothing deleted"),
        ("delete user ann account=lab", " Deleting user associations...", " Nothing deleted"),
        ("remove user where account=lab", " Deleting user associations...", " Nothing deleted"),
        ("delete account shop", " Deleting accounts...", " Nothing deleted"),
    ],
)
def test_repeated_command_reports_nothing_to_do(sacctmgr, line, first, second):
    status, output = sacctmgr(line)
    assert (status, output[0]) == (0, first)
    assert sacctmgr(line) == sacctmgr(f"-Q {line}") == (1, [second])


@pytest.mark.parametrize(
    ("line", "heading"),
    [
        ("modify user ann set adminlevel=operator", " Modified users..."),
        ("modify user ann set maxjobs=1", " Modified user associations..."),
        ("modify account lab set description=x", " Modified accounts..."),
        ("add coordinator account=lab names=ann", " Adding Coordinator User(s)"),
    ],
)
def test_change_prints_slurm_heading(sacctmgr, line, heading):
    assert sacctmgr(line)[1][0] == heading


@pytest.mark.parametrize("line", ["user eve set maxjobs=1", "qos fast set priority=1", "job 99 set comment=x"])
def test_modifying_missing_entity_reports_nothing_modified(sacctmgr, line):
    assert sacctmgr(f"modify {line}") == (1, [" Nothing modified"])


def test_error_is_not_reported_as_nothing_to_do(sacctmgr):
    with pytest.raises(PersistentRpcError, match="No account nope"):
        sacctmgr("add user ann account=lab,nope")
    with pytest.raises(ValueError, match="specify what to change"):
        sacctmgr("modify account lab")


@pytest.mark.parametrize("kind", ["qos", "cluster"])
def test_add_with_existing_and_new_names_adds_new_ones(sacctmgr, kind):
    sacctmgr(f"add {kind} one")
    assert sacctmgr(f"add {kind} one,two")[0] == 0
    assert sacctmgr(f"list {kind} two format={'name' if kind == 'qos' else kind}") == (0, ["two"])


def test_unchanged_parent_does_not_block_description_change(sacctmgr):
    assert sacctmgr("modify account lab set parent=root description=new") == (0, [" Modified accounts...", "  lab"])
    assert sacctmgr("list account lab format=descr") == (0, ["new"])


def test_add_shows_the_limits_that_it_sets(sacctmgr):
    assert sacctmgr("add account sub parent=lab fairshare=10 maxwall=1-0 grpcpus=8 grpmem=4G maxjobs=-1")[1][-6:] == [
        " Settings",
        "  Fairshare     = 10",
        "  GrpTRES       = cpu=8,mem=4G",
        "  MaxJobs       = NONE",
        "  MaxWall       = 1-00:00:00",
        "  Parent        = lab",
    ]
    assert sacctmgr("add qos high priority=10 flags=denyonlimit preempt=normal")[1][2:] == [
        " Settings",
        "  Description    = high",
        "  Flags                    = DenyOnLimit",
        "  Preempt                  = normal",
        "  Priority                 = 10",
    ]
    assert sacctmgr("add user ann account=sub qos=high defaultqos=high")[1][-3:] == [
        " Non Default Settings",
        "  QOS           = high",
        "  DefQOS        = high",
    ]


def test_user_is_also_added_to_default_account(sacctmgr):
    assert sacctmgr("add user eve account=lab DefaultAccount=shop")[0] == 0
    assert sacctmgr("list user eve withassoc format=defaultaccount,account") == (0, ["shop|lab", "shop|shop"])


def test_account_filter_alone_selects_its_user_associations(sacctmgr):
    sacctmgr("add user ben account=lab")
    assert sacctmgr("modify user where account=lab set maxjobs=3")[0] == 0
    query = "list assoc account=lab,shop format=account,user,maxjobs"
    assert sacctmgr(query)[1] == ["lab||", "lab|ann|3", "lab|ben|3", "shop||", "shop|ben|"]
    sacctmgr("remove user where account=lab")
    assert sacctmgr(query)[1] == ["lab||", "shop||", "shop|ben|"]


@pytest.mark.parametrize(
    "line",
    [
        "modify user where account=lab set adminlevel=operator",
        "modify user where cluster=cluster set maxjobs=1",
        "delete user where cluster=cluster",
        "add user account=lab",
        "delete user account=lab",
        "modify user account=lab set maxjobs=1",
    ],
)
def test_change_without_explicit_user_selection_is_rejected(sacctmgr, line):
    with pytest.raises(ValueError, match="specify the"):
        sacctmgr(line)


@pytest.mark.parametrize("selector", ["where name= account=lab", "'' where account=lab", "where account="])
def test_empty_name_does_not_delete_all_users_of_account(sacctmgr, selector):
    with pytest.raises(ValueError, match=r"requires a value|specify the"):
        sacctmgr(f"delete user {selector}")


@pytest.mark.parametrize("selector", ["ann,ben account=lab", "where account=lab"])
def test_user_is_deleted_with_last_association(sacctmgr, selector):
    sacctmgr("add user ben account=lab")
    assert sacctmgr(f"delete user {selector}")[1][-2:] == [" Deleting users (No Associations)...", "  ann"]
    assert sacctmgr("list user ann,ben format=user") == (0, ["ben"])


def test_coordinator_removes_operator_association_but_not_the_user(sacctmgr, harness):
    sacctmgr("modify user ann set adminlevel=operator")
    harness.add_coordinator("lab", "ben")
    assert sacctmgr("delete user ann account=lab", by=UIDS["ben"])[0] == 0
    assert sacctmgr("list user ann withassoc format=user,account") == (0, ["ann|"])


@pytest.mark.parametrize(
    ("line", "query", "expected"),
    [
        ("modify user ann set qos+=a qos+=b qos-=normal", "assoc user=ann format=qos", ["a,b"]),
        ("modify user ann set qos=a qos=b", "assoc user=ann format=qos", ["a,b"]),
        ("modify qos normal set preempt+=a preempt+=b", "qos normal format=preempt", ["a,b"]),
        ("modify qos a set flags+=nodecay flags+=noreserve", "qos a format=flags", ["NoReserve,NoDecay"]),
        ("add cluster far features=x features=y", "cluster far format=features", ["x,y"]),
        ("add user eve account=lab defaultwckey=k wckeys=l", "wckey user=eve format=wckey", ["k", "l"]),
        ("list qos", "tres type=cpu type=mem format=type", ["cpu", "mem"]),
    ],
)
def test_repeated_key_accumulates_values(sacctmgr, line, query, expected):
    sacctmgr("add qos a,b")
    assert sacctmgr(line)[0] == 0
    assert sacctmgr(f"list {query}") == (0, expected)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("modify user ann set qos=normal qos-=normal", "conflicting assignments"),
        ("modify qos normal set flags+=nodecay flags-=noreserve", "conflicting assignments"),
        ("modify user ann set qos=-1", "use an empty value"),
        ("modify qos normal set usagefactor=-2", "not a valid factor"),
        ("modify qos normal set usagefactor=0,5", "not a valid factor"),
        ("modify qos normal set limitfactor=half", "not a valid factor"),
        ("modify qos normal set usagethreshold=5%", "not a valid factor"),
        ("modify qos normal set preemptmode=cancel,requeue", "only gang and within"),
        ("modify account lab set grptres=cpu+=2", "relative TRES changes"),
        ("add coordinator account=nope names=ann", "unknown account 'nope'"),
        ("add coordinator account=lab names=nobody", "unknown user 'nobody'"),
    ],
)
def test_conflicting_or_invalid_values_are_rejected(sacctmgr, line, message):
    with pytest.raises(ValueError, match=message):
        sacctmgr(line)


def test_cleared_tres_limit_is_sent_unsigned():
    """slurmdbd would subtract a signed value from the limit."""
    client = SimpleNamespace(resolve_id=lambda *_: 1, tres={1: "cpu"})
    assert fields.TRES.parse("cpu=-1", client) == tres.format_amounts({1: -1}) == f"1={INFINITE64}"


def test_client_rejects_default_account_that_user_is_not_in():
    """slurmdbd itself accepts such a change."""
    slurmdbd = SimpleNamespace(call=lambda *_: wire.DbdLines(["ann"]), fetch_items=lambda *_: [])
    with pytest.raises(ValueError, match="ann is not in account 'shop'"):
        request_change("modify", ["user", "ann", "set", "defaultaccount=shop"], slurmdbd)


@pytest.mark.parametrize(
    ("sent", "expected"),
    [("1=+2", "cpu=6"), ("1=-1", "cpu=3"), ("1=-9", "cpu=0"), ("4=+2", "cpu=4,node=2"), (f"1={INFINITE64}", "")],
)
def test_relative_tres_changes_from_slurm_sacctmgr_are_applied(sacctmgr, harness, sent, expected):
    sacctmgr("modify user ann set grptres=cpu=4")
    sacctmgr("modify qos normal set grptres=cpu=4")
    client, ann = harness.client(), wire.DbAssocCond(user_list=["ann"])
    client(Dbd.DBD_MODIFY_ASSOCS, wire.DbdModifyAssocs(ann, wire.DbAssocMembers(grp_tres=sent)))
    client(Dbd.DBD_MODIFY_QOS, wire.DbdModifyQos(wire.DbQosCond(name_list=["normal"]), wire.DbQos(grp_tres=sent)))
    client()
    assert sacctmgr("list assoc user=ann format=grptres") == sacctmgr("list qos format=grptres") == (0, [expected])


def test_coordinator_cannot_exceed_parent_limit_by_relative_change(sacctmgr, harness):
    sacctmgr("modify account lab set maxtres=cpu=5")
    sacctmgr("modify user ann set maxtres=cpu=4")
    harness.add_coordinator("lab", "ann")
    increase = wire.DbdModifyAssocs(wire.DbAssocCond(user_list=["ann"]), wire.DbAssocMembers(max_tres_pj="1=+2"))
    with pytest.raises(PersistentRpcError, match="cannot grant limits"):
        harness.client(UIDS["ann"])(Dbd.DBD_MODIFY_ASSOCS, increase)


def test_sreport_period_ends_with_current_hour(monkeypatch):
    midnight_s = day_start(1_800_000_000)
    monkeypatch.setattr("time.time", lambda: midnight_s + 10 * 3600 + 600)
    client = SimpleNamespace(resolve_id=lambda *_: 1, cluster="cluster")
    assert ReportQuery(client, {}, ["start=today", "end=tomorrow"], [], None).end_s == midnight_s + 11 * 3600


@pytest.mark.parametrize("name", ["Über", "über"])
def test_qos_names_differing_in_non_ascii_case_are_distinct(sacctmgr, name):
    for line in ("add qos Über,über", f"modify user ann set qos={name}"):
        sacctmgr(line)
    assert sacctmgr("show assoc user=ann format=qos") == (0, [name])

"""What a script that sets accounts up reads of our sacctmgr, on its first run and on later ones."""

import shlex
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from flurm.accounting import tres
from flurm.accounting.periods import day_of
from flurm.client.accounting.asking import Accounts
from flurm.client.sacctmgr import command, values
from flurm.client.sacctmgr.changes import change
from flurm.client.sreport.question import Question
from flurm.config.records import Config
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.constants import INFINITE64
from protocol.constants import DbdMessageType as Dbd
from protocol.versions import NEWEST
from tests.accounting.ledger import UIDS


@pytest.fixture
def sacctmgr(ledger, monkeypatch, capsys):
    def typed(line, by=0):
        asked = Accounts(SimpleNamespace(ask=ledger.client(by, whole=True), version=NEWEST), "cluster")
        monkeypatch.setattr(command, "accounts", lambda *_: nullcontext(asked))
        status = command.run(["-inP", *shlex.split(line)], lambda: SimpleNamespace(config=Config()))
        return status, capsys.readouterr().out.splitlines()

    ledger.add("lab", "ann")
    ledger.add("shop", "ben")
    return typed


@pytest.mark.parametrize(
    ("line", "first", "again"),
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
def test_a_second_run_says_that_nothing_was_to_do(sacctmgr, line, first, again):
    status, said = sacctmgr(line)
    assert (status, said[0]) == (0, first)
    assert sacctmgr(line) == sacctmgr(f"-Q {line}") == (1, [again])


@pytest.mark.parametrize(
    ("line", "heading"),
    [
        ("modify user ann set adminlevel=operator", " Modified users..."),
        ("modify user ann set maxjobs=1", " Modified user associations..."),
        ("modify account lab set description=x", " Modified accounts..."),
        ("add coordinator account=lab names=ann", " Adding Coordinator User(s)"),
    ],
)
def test_a_change_has_slurms_heading(sacctmgr, line, heading):
    assert sacctmgr(line)[1][0] == heading


@pytest.mark.parametrize("line", ["user eve set maxjobs=1", "qos fast set priority=1", "job 99 set comment=x"])
def test_what_is_not_there_is_not_modified(sacctmgr, line):
    assert sacctmgr(f"modify {line}") == (1, [" Nothing modified"])


def test_a_mistake_is_not_taken_for_a_second_run(sacctmgr):
    with pytest.raises(TurnedDown, match="No account nope"):
        sacctmgr("add user ann account=lab,nope")
    with pytest.raises(ValueError, match="specify what to change"):
        sacctmgr("modify account lab")


@pytest.mark.parametrize("kind", ["qos", "cluster"])
def test_a_list_that_has_grown_gets_its_new_names(sacctmgr, kind):
    sacctmgr(f"add {kind} one")
    assert sacctmgr(f"add {kind} one,two")[0] == 0
    assert sacctmgr(f"list {kind} two format={'name' if kind == 'qos' else kind}") == (0, ["two"])


def test_a_parent_that_stays_does_not_hold_back_a_new_description(sacctmgr):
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


def test_a_user_is_added_to_his_default_account_too(sacctmgr):
    assert sacctmgr("add user eve account=lab DefaultAccount=shop")[0] == 0
    assert sacctmgr("list user eve withassoc format=defaultaccount,account") == (0, ["shop|lab", "shop|shop"])


def test_an_account_alone_chooses_the_associations_of_its_users(sacctmgr):
    sacctmgr("add user ben account=lab")
    assert sacctmgr("modify user where account=lab set maxjobs=3")[0] == 0
    listed = "list assoc account=lab,shop format=account,user,maxjobs"
    assert sacctmgr(listed)[1] == ["lab||", "lab|ann|3", "lab|ben|3", "shop||", "shop|ben|"]
    sacctmgr("remove user where account=lab")
    assert sacctmgr(listed)[1] == ["lab||", "shop||", "shop|ben|"]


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
def test_no_change_reaches_users_whom_it_does_not_choose(sacctmgr, line):
    with pytest.raises(ValueError, match="specify the"):
        sacctmgr(line)


@pytest.mark.parametrize("whom", ["where name= account=lab", "'' where account=lab", "where account="])
def test_an_empty_name_empties_no_account(sacctmgr, whom):
    with pytest.raises(ValueError, match=r"requires a value|specify the"):
        sacctmgr(f"delete user {whom}")


@pytest.mark.parametrize("whom", ["ann,ben account=lab", "where account=lab"])
def test_a_user_goes_with_his_last_account(sacctmgr, whom):
    sacctmgr("add user ben account=lab")
    assert sacctmgr(f"delete user {whom}")[1][-2:] == [" Deleting users (No Associations)...", "  ann"]
    assert sacctmgr("list user ann,ben format=user") == (0, ["ben"])


def test_a_coordinator_takes_an_operator_out_of_his_account_and_no_further(sacctmgr, ledger):
    sacctmgr("modify user ann set adminlevel=operator")
    ledger.coordinate("lab", "ben")
    assert sacctmgr("delete user ann account=lab", by=UIDS["ben"])[0] == 0
    assert sacctmgr("list user ann withassoc format=user,account") == (0, ["ann|"])


@pytest.mark.parametrize(
    ("line", "listed", "then"),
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
def test_a_key_that_comes_again_names_more(sacctmgr, line, listed, then):
    sacctmgr("add qos a,b")
    assert sacctmgr(line)[0] == 0
    assert sacctmgr(f"list {listed}") == (0, then)


@pytest.mark.parametrize(
    ("line", "why"),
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
def test_what_would_not_be_done_as_typed_is_refused(sacctmgr, line, why):
    with pytest.raises(ValueError, match=why):
        sacctmgr(line)


def test_a_limit_is_taken_away_without_a_sign_which_slurmdbd_would_subtract():
    asked = SimpleNamespace(id_of=lambda *_: 1, tres={1: "cpu"})
    assert values.TRES.read("cpu=-1", asked) == tres.text({1: -1}) == f"1={INFINITE64}"


def test_a_default_account_that_is_none_of_the_users_is_refused_though_slurmdbd_takes_it():
    slurmdbd = SimpleNamespace(ask=lambda *_: wire.DbdLines(["ann"]), items=lambda *_: [])
    with pytest.raises(ValueError, match="ann is not in account 'shop'"):
        change("modify", ["user", "ann", "set", "defaultaccount=shop"], slurmdbd)


@pytest.mark.parametrize(
    ("sent", "then"),
    [("1=+2", "cpu=6"), ("1=-1", "cpu=3"), ("1=-9", "cpu=0"), ("4=+2", "cpu=4,node=2"), (f"1={INFINITE64}", "")],
)
def test_slurms_sacctmgr_adds_to_a_limit_and_takes_from_it(sacctmgr, ledger, sent, then):
    sacctmgr("modify user ann set grptres=cpu=4")
    sacctmgr("modify qos normal set grptres=cpu=4")
    ask, ann = ledger.client(), wire.DbAssocCond(user_list=["ann"])
    ask(Dbd.DBD_MODIFY_ASSOCS, wire.DbdModifyAssocs(ann, wire.DbAssocMembers(grp_tres=sent)))
    ask(Dbd.DBD_MODIFY_QOS, wire.DbdModifyQos(wire.DbQosCond(name_list=["normal"]), wire.DbQos(grp_tres=sent)))
    ask()
    assert sacctmgr("list assoc user=ann format=grptres") == sacctmgr("list qos format=grptres") == (0, [then])


def test_a_coordinator_does_not_pass_the_limit_above_in_small_steps(sacctmgr, ledger):
    sacctmgr("modify account lab set maxtres=cpu=5")
    sacctmgr("modify user ann set maxtres=cpu=4")
    ledger.coordinate("lab", "ann")
    more = wire.DbdModifyAssocs(wire.DbAssocCond(user_list=["ann"]), wire.DbAssocMembers(max_tres_pj="1=+2"))
    with pytest.raises(TurnedDown, match="cannot grant limits"):
        ledger.client(UIDS["ann"])(Dbd.DBD_MODIFY_ASSOCS, more)


def test_a_report_ends_with_the_current_hour(monkeypatch):
    midnight_s = day_of(1_800_000_000)
    monkeypatch.setattr("time.time", lambda: midnight_s + 10 * 3600 + 600)
    asked = SimpleNamespace(id_of=lambda *_: 1, cluster="cluster")
    assert Question(asked, {}, ["start=today", "end=tomorrow"], [], None).end_s == midnight_s + 11 * 3600


@pytest.mark.parametrize("name", ["Über", "über"])
def test_qos_that_differ_in_a_capital_beyond_a_to_z_are_told_apart(sacctmgr, name):
    for line in ("add qos Über,über", f"modify user ann set qos={name}"):
        sacctmgr(line)
    assert sacctmgr("show assoc user=ann format=qos") == (0, [name])

"""What a script that sets accounts up reads of our sacctmgr, on its first run and on later ones."""

import shlex
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from flurm.client.accounting.asking import Accounts
from flurm.client.sacctmgr import command
from flurm.net.persistent import TurnedDown
from tests.accounting.ledger import UIDS


@pytest.fixture
def sacctmgr(ledger, monkeypatch, capsys):
    def typed(line, by=0):
        asked = Accounts(SimpleNamespace(ask=ledger.client(by, whole=True)), "cluster")
        monkeypatch.setattr(command, "accounts", lambda *_: nullcontext(asked))
        status = command.run(["-inP", *shlex.split(line)], lambda: None)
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
    with pytest.raises(ValueError, match="say what to change"):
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
    with pytest.raises(ValueError, match="name the"):
        sacctmgr(line)


@pytest.mark.parametrize("whom", ["where name= account=lab", "'' where account=lab", "where account="])
def test_an_empty_name_empties_no_account(sacctmgr, whom):
    with pytest.raises(ValueError, match="name"):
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

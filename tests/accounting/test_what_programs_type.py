"""What portals and site scripts ask of sacctmgr and sacct, at the desk of a ledger."""

import shlex
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from flurm.client.accounting.asking import Accounts
from flurm.client.sacctmgr import command
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import JobState
from protocol.versions import NEWEST


@pytest.fixture
def sacctmgr(ledger, monkeypatch, capsys):
    def connected(*_):
        return nullcontext(
            Accounts(SimpleNamespace(ask=ledger.client(whole=True, cluster="cluster"), version=NEWEST), "cluster")
        )

    def typed(line):
        command.run(["-inPQ", *shlex.split(line)], lambda: SimpleNamespace(config=Config()))
        return capsys.readouterr().out.splitlines()

    monkeypatch.setattr(command, "accounts", connected)
    ledger.add("lab", "ann")
    ledger.add("shop", "ben")
    typed("add user ann account=lab partition=long")
    return typed


def test_a_user_who_is_in_his_default_account_twice_has_one_line(ledger, sacctmgr):
    def places(**how):
        cond = w.DbUserCond(assoc_cond=w.DbAssocCond(user_list=["ann"], only_defs=1), **how)
        return [each.partition for each in ledger.client()(Dbd.DBD_GET_USERS, cond)[0].assoc_list or ()]

    assert places() == []
    assert places(with_assocs=1) == [None, "long"]


def test_a_user_of_several_clusters_has_one_line_with_his_default_where_he_is_asked_for(ledger, sacctmgr):
    def defaults(of, clusters=None, accounts=None):
        cond = w.DbUserCond(0, w.DbAssocCond(cluster_list=clusters, user_list=["ann", "ben"], only_defs=1), accounts)
        found = ledger.client(cluster=of)(Dbd.DBD_GET_USERS, cond) or ()
        assert not any(each.assoc_list for each in found)  # sacctmgr would print a line for each
        return {each.name: each.default_acct for each in found}

    for line in ("add cluster away", "add account far cluster=away", "add user ann account=far cluster=away"):
        sacctmgr(line)
    assert defaults("cluster") == {"ann": "lab", "ben": "shop"}
    assert defaults("away") == defaults("cluster", ["away"]) == {"ann": "far", "ben": None}
    assert (defaults("cluster", accounts=["far"]), defaults("away", accounts=["far"])) == ({}, {"ann": "far"})
    assert (sacctmgr("list user ann"), sacctmgr("list user ann cluster=away")) == (["ann|lab|None"], ["ann|far|None"])


def test_a_default_account_is_that_of_the_cluster_that_is_meant(sacctmgr):
    for name in ("a", "z"):
        sacctmgr(f"add cluster {name}")
        sacctmgr(f"add account of{name} cluster={name}")
        sacctmgr(f"add user ann,cat account=of{name} cluster={name}")
    assert sacctmgr("list user ann,cat") == ["ann|lab|None", "cat||None"]
    assert sacctmgr("list user ann,cat cluster=z,a") == ["ann|ofz|None", "cat|ofz|None"]
    assert sacctmgr("list user ann cluster=a,cluster") == ["ann|ofa|None"]
    assert sacctmgr("list user cat withassoc format=cluster,defaultaccount") == ["a|ofa", "z|ofz"]


def test_quotes_that_no_shell_has_taken_off_are_no_part_of_a_value(sacctmgr):
    sacctmgr("""add qos '"fast"'""")
    sacctmgr("""add account 'name="arts"' 'description="Fine arts"' "organization='uni'" 'qos="fast,normal"'""")
    assert sacctmgr("list account arts withassoc format=account,descr,org,qos") == ["arts|fine arts|uni|fast,normal"]
    assert sacctmgr("""list tres 'type="cpu"' 'format="type,id"'""") == ["cpu|1"]


def test_an_empty_partition_in_quotes_is_the_association_without_one(sacctmgr):
    sacctmgr("""modify user ann 'partition=""' set maxjobs=4""")
    assert sacctmgr("list assoc user=ann format=partition,maxjobs") == ["|4", "long|"]


@pytest.mark.parametrize("slip", ["partition=", """'account=""'""", """'""'"""])
def test_what_is_left_empty_still_chooses_nobody(sacctmgr, slip):
    with pytest.raises(ValueError, match="requires a value"):
        sacctmgr(f"delete user ann {slip}")


def test_accounts_are_listed_by_who_is_in_them(sacctmgr):
    found = sacctmgr("list account format=account,partition,user withassoc where user=ann")
    assert found == ["lab||ann", "lab|long|ann"]


def test_a_note_is_added_to_a_job_that_has_ended(ledger, sacctmgr):
    noted, _ = ledger.run(), ledger.run()
    sacctmgr(f"update job where jobid={noted} set AdminComment=JS1:Ab+/== DerivedExitCode=256")
    assert [(job.admin_comment, job.derived_ec) for job in ledger.sacct()] == [("JS1:Ab+/==", 256), (None, 0)]
    with pytest.raises(ValueError, match="specify the jobs"):
        sacctmgr("modify job where jobid= set comment=all")


def test_the_steps_of_a_suspended_job_are_suspended(ledger):
    job = ledger.start(digest="script")
    for resumes, state in ((False, JobState.SUSPENDED), (True, JobState.RUNNING)):
        ledger.do(c.SuspendJob(0, Target(job), resumes=resumes, now_s=ledger.now_s))
        assert [step.state for step in ledger.sacct()[0].steps] == [state]


def test_a_suspended_job_is_not_among_those_that_run(ledger):
    job = ledger.start(digest="script")
    for resumes in (False, True):
        ledger.do(c.SuspendJob(0, Target(job), resumes=resumes, now_s=ledger.now_s))
        assert len(ledger.sacct(state_list=[f"{JobState.RUNNING:d}"], usage_end=ledger.now_s + 1)) == resumes

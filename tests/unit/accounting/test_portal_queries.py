"""In-process tests of the sacctmgr and sacct commands that portals and site scripts use."""

import shlex
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from flurm.client.accounting.connection import AccountingClient
from flurm.client.sacctmgr import command
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import JobState
from protocol.versions import NEWEST


@pytest.fixture
def sacctmgr(harness, monkeypatch, capsys):
    """Return a function that runs FLURM's sacctmgr in-process and returns its output lines."""

    def fake_connect(*_):
        return nullcontext(
            AccountingClient(
                SimpleNamespace(ask=harness.client(full_reply=True, cluster="cluster"), version=NEWEST), "cluster"
            )
        )

    def run_sacctmgr(line):
        command.run(["-inPQ", *shlex.split(line)], lambda: SimpleNamespace(config=Config()))
        return capsys.readouterr().out.splitlines()

    monkeypatch.setattr(command, "open_accounting", fake_connect)
    harness.add("lab", "ann")
    harness.add("shop", "ben")
    run_sacctmgr("add user ann account=lab partition=long")
    return run_sacctmgr


def test_user_with_two_default_associations_is_listed_once(harness, sacctmgr):
    def assoc_partitions(**options):
        cond = w.DbUserCond(assoc_cond=w.DbAssocCond(user_list=["ann"], only_defs=1), **options)
        return [assoc.partition for assoc in harness.client()(Dbd.DBD_GET_USERS, cond)[0].assoc_list or ()]

    assert assoc_partitions() == []
    assert assoc_partitions(with_assocs=1) == [None, "long"]


def test_multi_cluster_user_is_listed_once_with_default_of_queried_cluster(harness, sacctmgr):
    def default_accounts(client_cluster, clusters=None, accounts=None):
        cond = w.DbUserCond(0, w.DbAssocCond(cluster_list=clusters, user_list=["ann", "ben"], only_defs=1), accounts)
        users = harness.client(cluster=client_cluster)(Dbd.DBD_GET_USERS, cond) or ()
        assert not any(user.assoc_list for user in users)  # sacctmgr would print one line per association.
        return {user.name: user.default_acct for user in users}

    for line in ("add cluster away", "add account far cluster=away", "add user ann account=far cluster=away"):
        sacctmgr(line)
    assert default_accounts("cluster") == {"ann": "lab", "ben": "shop"}
    assert default_accounts("away") == default_accounts("cluster", ["away"]) == {"ann": "far", "ben": None}
    assert (default_accounts("cluster", accounts=["far"]), default_accounts("away", accounts=["far"])) == (
        {},
        {"ann": "far"},
    )
    assert (sacctmgr("list user ann"), sacctmgr("list user ann cluster=away")) == (["ann|lab|None"], ["ann|far|None"])


def test_default_account_comes_from_selected_cluster(sacctmgr):
    for name in ("a", "z"):
        sacctmgr(f"add cluster {name}")
        sacctmgr(f"add account of{name} cluster={name}")
        sacctmgr(f"add user ann,cat account=of{name} cluster={name}")
    assert sacctmgr("list user ann,cat") == ["ann|lab|None", "cat||None"]
    assert sacctmgr("list user ann,cat cluster=z,a") == ["ann|ofz|None", "cat|ofz|None"]
    assert sacctmgr("list user ann cluster=a,cluster") == ["ann|ofa|None"]
    assert sacctmgr("list user cat withassoc format=cluster,defaultaccount") == ["a|ofa", "z|ofz"]


def test_literal_quotes_are_stripped_from_values(sacctmgr):
    sacctmgr("""add qos '"fast"'""")
    sacctmgr("""add account 'name="arts"' 'description="Fine arts"' "organization='uni'" 'qos="fast,normal"'""")
    assert sacctmgr("list account arts withassoc format=account,descr,org,qos") == ["arts|fine arts|uni|fast,normal"]
    assert sacctmgr("""list tres 'type="cpu"' 'format="type,id"'""") == ["cpu|1"]


def test_quoted_empty_partition_selects_association_without_partition(sacctmgr):
    sacctmgr("""modify user ann 'partition=""' set maxjobs=4""")
    assert sacctmgr("list assoc user=ann format=partition,maxjobs") == ["|4", "long|"]


@pytest.mark.parametrize("empty_arg", ["partition=", """'account=""'""", """'""'"""])
def test_empty_filter_value_is_rejected(sacctmgr, empty_arg):
    with pytest.raises(ValueError, match="requires a value"):
        sacctmgr(f"delete user ann {empty_arg}")


def test_accounts_can_be_filtered_by_user(sacctmgr):
    lines = sacctmgr("list account format=account,partition,user withassoc where user=ann")
    assert lines == ["lab||ann", "lab|long|ann"]


def test_comment_can_be_added_to_finished_job(harness, sacctmgr):
    job_id, _ = harness.run(), harness.run()
    sacctmgr(f"update job where jobid={job_id} set AdminComment=JS1:Ab+/== DerivedExitCode=256")
    assert [(job.admin_comment, job.derived_ec) for job in harness.sacct()] == [("JS1:Ab+/==", 256), (None, 0)]
    with pytest.raises(ValueError, match="specify the jobs"):
        sacctmgr("modify job where jobid= set comment=all")


def test_the_steps_of_a_suspended_job_are_suspended(harness):
    job = harness.start(digest="script")
    for resumes, state in ((False, JobState.SUSPENDED), (True, JobState.RUNNING)):
        harness.do(c.SuspendJob(0, Target(job), resumes=resumes, now_s=harness.now_s))
        assert [step.state for step in harness.sacct()[0].steps] == [state]


def test_suspended_job_does_not_match_running_filter(harness):
    job = harness.start(digest="script")
    for resumes in (False, True):
        harness.do(c.SuspendJob(0, Target(job), resumes=resumes, now_s=harness.now_s))
        assert len(harness.sacct(state_list=[f"{JobState.RUNNING:d}"], usage_end=harness.now_s + 1)) == resumes

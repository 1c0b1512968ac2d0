"""What portals and site scripts ask of sacctmgr and sacct, at the desk of a ledger."""

import shlex
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from flurm.client.accounting.asking import Accounts
from flurm.client.sacctmgr import command
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import JobState


@pytest.fixture
def sacctmgr(ledger, monkeypatch, capsys):
    def connected(*_):
        return nullcontext(Accounts(SimpleNamespace(ask=ledger.client(whole=True)), "cluster"))

    def typed(line):
        command.run(["-inPQ", *shlex.split(line)], lambda: None)
        return capsys.readouterr().out.splitlines()

    monkeypatch.setattr(command, "accounts", connected)
    ledger.add("lab", "ann")
    ledger.add("shop", "ben")
    typed("add user ann account=lab partition=long")
    return typed


def test_a_user_who_is_in_his_default_account_twice_has_one_line(ledger, sacctmgr):
    def places(**how):
        cond = w.DbUserCond(assoc_cond=w.DbAssocCond(user_list=["ann"], only_defs=1), **how)
        return [each.partition for each in ledger.client()(Dbd.DBD_GET_USERS, cond)[0].assoc_list]

    assert places() == [None]
    assert places(with_assocs=1) == [None, "long"]


def test_the_steps_of_a_suspended_job_are_suspended(ledger):
    job = ledger.start(digest="script")
    for resumes, state in ((False, JobState.SUSPENDED), (True, JobState.RUNNING)):
        ledger.do(c.SuspendJob(0, Target(job), resumes=resumes, now_s=ledger.now_s))
        assert [step.state for step in ledger.sacct()[0].steps] == [state]

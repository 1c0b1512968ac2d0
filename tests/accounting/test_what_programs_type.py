"""What portals and site scripts ask of sacctmgr and sacct, at the desk of a ledger."""

import shlex
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from flurm.client.accounting.asking import Accounts
from flurm.client.sacctmgr import command
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd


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

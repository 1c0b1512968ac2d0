"""Limits on an unknown TRES. slurmrestd sends id 0 for one, which crashes Slurm's JSON output."""

import pytest

from flurm.net.persistent import TurnedDown
from protocol import messages as w
from protocol.constants import INFINITE64
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno


def store_limits(ledger, row, amounts):
    """Store a limit without validation, as earlier releases did."""
    assert ledger.commit(ledger.registry().version, (row.with_(limits={"grp_tres": amounts}),), [])


def set_qos_limit(ledger, text):
    ask = ledger.client()
    ask(Dbd.DBD_MODIFY_QOS, w.DbdModifyQos(w.DbQosCond(name_list=["normal"]), w.DbQos(grp_tres=text)))
    ask()


@pytest.mark.parametrize("text", ["0=4", "1=2,1999=4"])
def test_qos_limit_on_an_unknown_tres_is_refused(ledger, text):
    with pytest.raises(TurnedDown) as refusal:
        set_qos_limit(ledger, text)
    assert refusal.value.number == Errno.ESLURM_INVALID_TRES


def test_association_limit_on_an_unknown_tres_is_refused(ledger):
    request = w.DbdAddAccounts(w.DbAddAssocCond(["physics"], w.DbAssocMembers(grp_tres="0=4")))
    with pytest.raises(TurnedDown) as refusal:
        ledger.client()(Dbd.DBD_ADD_ACCOUNTS_COND, request)
    assert refusal.value.number == Errno.ESLURM_INVALID_TRES


@pytest.mark.parametrize(("stored", "shown"), [({0: 4}, None), ({0: 4, 1: 2, 1999: 3}, "1=2")])
def test_stored_limit_on_an_unknown_tres_is_not_sent_to_clients(ledger, stored, shown):
    store_limits(ledger, ledger.registry().qos["normal"], stored)
    store_limits(ledger, ledger.registry().association("cluster", "root"), stored)
    ask = ledger.client()
    assert ask(Dbd.DBD_GET_QOS, w.DbQosCond())[0].grp_tres == shown
    assert ask(Dbd.DBD_GET_ASSOCS, w.DbAssocCond())[0].grp_tres == shown


def test_stored_limit_on_an_unknown_tres_can_be_removed(ledger):
    store_limits(ledger, ledger.registry().qos["normal"], {0: 4})
    set_qos_limit(ledger, f"0={INFINITE64},1=2")
    assert ledger.registry().qos["normal"].limits == {"grp_tres": {1: 2}}

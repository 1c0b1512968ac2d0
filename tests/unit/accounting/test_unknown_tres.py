"""Limits on an unknown TRES. slurmrestd sends id 0 for one, which crashes Slurm's JSON output."""

import pytest

from flurm.net.persistent import PersistentRpcError
from protocol import messages as w
from protocol.constants import INFINITE64
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno


def store_limits(harness, row, amounts):
    """Store a limit without validation, as earlier releases did."""
    assert harness.commit(harness.registry().version, (row.with_(limits={"grp_tres": amounts}),), [])


def set_qos_limit(harness, text):
    client = harness.client()
    client(Dbd.DBD_MODIFY_QOS, w.DbdModifyQos(w.DbQosCond(name_list=["normal"]), w.DbQos(grp_tres=text)))
    client()


@pytest.mark.parametrize("text", ["0=4", "1=2,1999=4"])
def test_qos_limit_on_an_unknown_tres_is_refused(harness, text):
    with pytest.raises(PersistentRpcError) as error:
        set_qos_limit(harness, text)
    assert error.value.code == Errno.ESLURM_INVALID_TRES


def test_association_limit_on_an_unknown_tres_is_refused(harness):
    request = w.DbdAddAccounts(w.DbAddAssocCond(["physics"], w.DbAssocMembers(grp_tres="0=4")))
    with pytest.raises(PersistentRpcError) as error:
        harness.client()(Dbd.DBD_ADD_ACCOUNTS_COND, request)
    assert error.value.code == Errno.ESLURM_INVALID_TRES


@pytest.mark.parametrize(("stored", "expected"), [({0: 4}, None), ({0: 4, 1: 2, 1999: 3}, "1=2")])
def test_stored_limit_on_an_unknown_tres_is_not_sent_to_clients(harness, stored, expected):
    store_limits(harness, harness.registry().qos["normal"], stored)
    store_limits(harness, harness.registry().association("cluster", "root"), stored)
    client = harness.client()
    assert client(Dbd.DBD_GET_QOS, w.DbQosCond())[0].grp_tres == expected
    assert client(Dbd.DBD_GET_ASSOCS, w.DbAssocCond())[0].grp_tres == expected


def test_stored_limit_on_an_unknown_tres_can_be_removed(harness):
    store_limits(harness, harness.registry().qos["normal"], {0: 4})
    set_qos_limit(harness, f"0={INFINITE64},1=2")
    assert harness.registry().qos["normal"].limits == {"grp_tres": {1: 2}}

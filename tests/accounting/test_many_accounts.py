"""A site with thousands of accounts, each with a coordinator: what is asked of all grows with their number, and what is
asked of one does not go through the tree."""

from unittest.mock import Mock

import pytest

from flurm.accounting.registry.shown import Shown
from flurm.core import commands as c
from flurm.core.records.registry import Account, Association, User
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from tests.accounting.ledger import named
from tests.core.test_many_jobs import calls_of


def grow(ledger, first, last):
    rows = []
    for n in range(first, last):
        rows += Account(f"a{n}"), Association("cluster", f"a{n}", id=100 + 2 * n, parent="root")
        rows += [Association("cluster", f"a{n}", f"u{n}", id=101 + 2 * n)]
        rows += [User(f"u{n}", 5000 + n, default_accounts={"cluster": f"a{n}"}, coordinates=(f"a{n}",))]
    ledger.do(c.ChangeRegistry(ledger.registry().version, tuple(rows), now_s=ledger.now_s))


@pytest.mark.parametrize(
    "asked", [(Dbd.DBD_GET_USERS, w.DbUserCond()), (Dbd.DBD_GET_ACCOUNTS, w.DbAccountCond(with_coords=1))]
)
def test_listing_all_coordinators(ledger, asked):
    def calls(first, last):
        grow(ledger, first, last)
        return calls_of(lambda: ledger.client()(*asked))

    ledger.client()(*asked)
    assert 2.2 * calls(0, 50) > calls(50, 100)


def test_a_new_default_account_for_many_users(ledger):
    def calls(first, last):
        grow(ledger, first, last)
        names = [f"u{n}" for n in range(last)]
        ledger.add(f"all{last}", *names)
        whose = w.DbUserCond(assoc_cond=w.DbAssocCond(user_list=names))
        request = w.DbdModifyUsers(whose, w.DbUser(default_acct=f"all{last}"))
        return calls_of(lambda: ledger.client()(Dbd.DBD_MODIFY_USERS, request))

    assert 2.2 * calls(0, 50) > calls(50, 100)


def test_the_tree_is_numbered_once_for_all_who_ask_until_it_changes(ledger, monkeypatch):
    def right_of_root():
        return Shown(ledger.registry()).association(ledger.registry().association("cluster", "root")).rgt

    grow(ledger, 0, 3)
    before = right_of_root()
    with monkeypatch.context() as patched:
        patched.setattr(Shown, "place", placed := Mock(return_value=0))
        assert ledger.client()(Dbd.DBD_GET_ASSOCS, named("u1").assoc_cond)
        assert placed.call_count == 1
    grow(ledger, 3, 4)
    assert right_of_root() == before + 4


def _of(account, user=""):
    return w.DbAssocCond([account], ["cluster"], user_list=[user], partition_list=[""])


ABOUT_ONE = {
    "a limit": (Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(_of("a1"), w.DbAssocMembers(max_jobs=5))),
    "a user's QOS": (Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(_of("a1", "u1"), w.DbAssocMembers(qos_list=["1"]))),
    "an account's QOS": (Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(_of("a1"), w.DbAssocMembers(qos_list=["1"]))),
    "an association": (Dbd.DBD_GET_ASSOCS, _of("a1", "u1")),
    "a user": (Dbd.DBD_GET_USERS, named("u1")),
    "coordinators": (Dbd.DBD_GET_ACCOUNTS, w.DbAccountCond(w.DbAssocCond(["a1"]), with_coords=1)),
}


@pytest.mark.parametrize("about", ABOUT_ONE)
def test_one_of_a_series_of_requests_hardly_looks_at_the_other_rows(ledger, about):
    def calls(first, last):
        grow(ledger, first, last)
        return calls_of(lambda: ledger.client()(*ABOUT_ONE[about]))

    calls(0, 2)
    assert calls(2, 50) + 250 > calls(50, 150)

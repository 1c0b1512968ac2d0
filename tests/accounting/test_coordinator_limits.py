"""A coordinator cannot give an association more than the accounts above it have."""

import pytest

from flurm.net.persistent import TurnedDown
from protocol import messages as w
from protocol.constants import INFINITE
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno
from tests.accounting.ledger import ANN


def modify(client, account, **limits):
    client(Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(w.DbAssocCond([account]), w.DbAssocMembers(**limits)))


def add_user(client, account, **limits):
    client(Dbd.DBD_ADD_ASSOCS, w.DbdAssocs([w.DbAssocMembers(acct=account, cluster="cluster", user="ann", **limits)]))


@pytest.fixture
def coordinator(ledger):
    ledger.add("physics", "ann")
    ledger.add("optics", parent="physics")
    ledger.add("lasers", parent="optics")
    ledger.coordinate("physics", "ann")
    modify(
        root := ledger.client(), "physics", priority=10, min_prio_thresh=10, grp_jobs=10, grp_tres="1=10", max_jobs=10
    )
    root()
    return ledger.client(ANN)


@pytest.mark.parametrize("change", [modify, add_user])
@pytest.mark.parametrize(
    "limits",
    [{"priority": 11}, {"min_prio_thresh": 9}, {"grp_jobs": 11}, {"grp_tres": "1=11"}, {"max_jobs": 11}],
    ids=str,
)
def test_more_than_an_ancestor_has_is_refused(ledger, coordinator, change, limits):
    before = ledger.registry().associations
    with pytest.raises(TurnedDown) as refusal:
        change(coordinator, "lasers", **limits)
    coordinator()
    assert refusal.value.number == Errno.ESLURM_COORD_NO_INCREASE_JOB_LIMIT
    assert ledger.registry().associations == before


def test_values_within_the_bounds_are_accepted(ledger, coordinator):
    limits = {"priority": 10, "min_prio_thresh": 11, "grp_jobs": 9, "shares_raw": 99}
    modify(coordinator, "lasers", max_jobs=INFINITE, **limits)
    coordinator()
    assert ledger.registry().association("cluster", "lasers").limits == limits

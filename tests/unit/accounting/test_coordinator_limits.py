"""Tests that a coordinator cannot give an association higher limits than its ancestor accounts have."""

import pytest

from flurm.net.persistent import PersistentRpcError
from protocol import messages as w
from protocol.constants import INFINITE
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno
from tests.support.accounting.harness import ANN


def modify(client, account, **limits):
    client(Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(w.DbAssocCond([account]), w.DbAssocMembers(**limits)))


def add_user(client, account, **limits):
    client(Dbd.DBD_ADD_ASSOCS, w.DbdAssocs([w.DbAssocMembers(acct=account, cluster="cluster", user="ann", **limits)]))


@pytest.fixture
def coordinator(harness):
    """Return a client for ann, who coordinates an account with limits and two levels of subaccounts."""
    harness.add("physics", "ann")
    harness.add("optics", parent="physics")
    harness.add("lasers", parent="optics")
    harness.add_coordinator("physics", "ann")
    modify(
        root := harness.client(), "physics", priority=10, min_prio_thresh=10, grp_jobs=10, grp_tres="1=10", max_jobs=10
    )
    root()
    return harness.client(ANN)


@pytest.mark.parametrize("change", [modify, add_user])
@pytest.mark.parametrize(
    "limits",
    [{"priority": 11}, {"min_prio_thresh": 9}, {"grp_jobs": 11}, {"grp_tres": "1=11"}, {"max_jobs": 11}],
    ids=str,
)
def test_limit_beyond_that_of_an_ancestor_is_rejected(harness, coordinator, change, limits):
    before = harness.registry().associations
    with pytest.raises(PersistentRpcError) as error:
        change(coordinator, "lasers", **limits)
    coordinator()
    assert error.value.code == Errno.ESLURM_COORD_NO_INCREASE_JOB_LIMIT
    assert harness.registry().associations == before


def test_values_within_the_bounds_are_accepted(harness, coordinator):
    limits = {"priority": 10, "min_prio_thresh": 11, "grp_jobs": 9, "shares_raw": 99}
    modify(coordinator, "lasers", max_jobs=INFINITE, **limits)
    coordinator()
    assert harness.registry().association("cluster", "lasers").limits == limits

"""Federations in the registry: their bounds, who is told of them, and what a member keeps."""

import pytest

from flurm.accounting.controllers import updates
from flurm.accounting.registry.copying import differences, rows_of
from flurm.core.records.registry import MOST_MEMBERS, Registry
from flurm.net.persistent import TurnedDown
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import UpdateType
from protocol.errno import Errno
from tests.accounting.ledger import Ledger


@pytest.fixture
def ledger(tmp_path):
    made = Ledger(tmp_path)
    yield made
    made.close()


def federate(ledger, name, *clusters):
    ask, records = ledger.client(), [w.DbCluster(name=each) for each in clusters]
    ask(Dbd.DBD_ADD_CLUSTERS, w.DbdClusters(records))
    ask(Dbd.DBD_ADD_FEDERATIONS, w.DbdFederations([w.DbFederation(1, name, cluster_list=records)]))
    ask()


def change(ledger, name, **values):
    ledger.commit(ledger.registry().version, (ledger.registry().sites[name].with_(**values),), ())


def copied(ledger, cluster, known):
    ask = ledger.client()
    rows = rows_of(lambda *request: w.DbdLines(ask(*request)), cluster, dict.fromkeys, known)
    return known.with_rows(differences(known, list(rows)))


def test_a_cluster_too_many_is_refused_and_nothing_is_changed(ledger):
    before = ledger.registry()
    with pytest.raises(TurnedDown) as refusal:
        federate(ledger, "large", *(f"c{number}" for number in range(MOST_MEMBERS + 1)))
    assert refusal.value.number == Errno.ESLURM_FED_CLUSTER_MAX_CNT
    assert ledger.registry() == before


def test_a_controller_that_keeps_its_own_accounts_refuses_federations(ledger):
    ledger.own_cluster = "cluster"
    with pytest.raises(TurnedDown, match="requires flurmdbd"):
        federate(ledger, "both", "a")


def test_members_are_told_of_their_federation_but_not_that_a_sibling_is_away(ledger):
    def told(before, cluster):
        return [each for each in updates(before, ledger.registry(), cluster) if each.type == UpdateType.UPDATE_FEDS]

    federate(ledger, "both", "a", "b")
    before = ledger.registry()
    change(ledger, "b", host="10.0.0.2", port=6817)
    ((federation,),) = [each.objects for each in told(before, "a")]
    assert [(each.name, each.fed_id, each.control_port) for each in federation.cluster_list] == [
        ("a", 1, 0), ("b", 2, 6817),
    ]  # fmt: skip
    assert not told(before, "cluster")
    before = ledger.registry()
    change(ledger, "b", is_away=True)
    assert not told(before, "a")


def test_a_member_keeps_the_address_of_a_sibling_that_is_away_and_forgets_one_that_has_left(ledger):
    federate(ledger, "both", "a", "b")
    federate(ledger, "other", "c")
    change(ledger, "b", host="10.0.0.2", port=6817, features=("big",))
    known = copied(ledger, "a", Registry())
    change(ledger, "b", is_away=True)
    known = copied(ledger, "a", known)
    assert [(each.name, each.host, each.features) for each in known.federation_of("A")] == [
        ("a", "", ()), ("b", "10.0.0.2", ("big",)),
    ]  # fmt: skip
    change(ledger, "b", federation="other")
    assert [each.name for each in copied(ledger, "a", known).federation_of("a")] == ["a"]
    change(ledger, "a", federation="")
    assert copied(ledger, "a", known).federation_of("a") == ()

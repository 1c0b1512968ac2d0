"""Tests of federations in the registry: size limits, updates to members and each member's copy."""

import pytest

from flurm.accounting.controller_rpc import build_registry_updates
from flurm.accounting.registry.fetch import diff_rows, fetch_registry_rows
from flurm.core.records.registry import MAX_FEDERATION_MEMBERS, Registry
from flurm.net.persistent import PersistentRpcError
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import UpdateType
from protocol.errno import Errno
from tests.support.accounting.harness import AccountingHarness


@pytest.fixture
def harness(tmp_path):
    instance = AccountingHarness(tmp_path)
    yield instance
    instance.close()


def federate(harness, name, *clusters):
    """Register the clusters and create a federation of them."""
    client, records = harness.client(), [w.DbCluster(name=member) for member in clusters]
    client(Dbd.DBD_ADD_CLUSTERS, w.DbdClusters(records))
    client(Dbd.DBD_ADD_FEDERATIONS, w.DbdFederations([w.DbFederation(1, name, cluster_list=records)]))
    client()


def update_cluster(harness, name, **values):
    harness.commit(harness.registry().version, (harness.registry().sites[name].with_(**values),), ())


def sync_registry(harness, cluster, registry):
    """Return `registry` after the named cluster's controller has refreshed it from the daemon."""
    client = harness.client()
    rows = fetch_registry_rows(lambda *request: w.DbdLines(client(*request)), cluster, dict.fromkeys, registry)
    return registry.with_rows(diff_rows(registry, list(rows)))


def test_too_many_members_is_rejected_and_changes_nothing(harness):
    before = harness.registry()
    with pytest.raises(PersistentRpcError) as error:
        federate(harness, "large", *(f"c{number}" for number in range(MAX_FEDERATION_MEMBERS + 1)))
    assert error.value.code == Errno.ESLURM_FED_CLUSTER_MAX_CNT
    assert harness.registry() == before


def test_embedded_accounting_rejects_federations(harness):
    harness.local_cluster = "cluster"
    with pytest.raises(PersistentRpcError, match="requires flurmdbd"):
        federate(harness, "both", "a")


def test_members_get_federation_updates_except_for_sibling_disconnects(harness):
    def federation_updates(before, cluster):
        return [
            update
            for update in build_registry_updates(before, harness.registry(), cluster)
            if update.type == UpdateType.UPDATE_FEDS
        ]

    federate(harness, "both", "a", "b")
    before = harness.registry()
    update_cluster(harness, "b", host="10.0.0.2", port=6817)
    ((federation,),) = [item.objects for item in federation_updates(before, "a")]
    assert [(item.name, item.fed_id, item.control_port) for item in federation.cluster_list] == [
        ("a", 1, 0), ("b", 2, 6817),
    ]  # fmt: skip
    assert not federation_updates(before, "cluster")
    before = harness.registry()
    update_cluster(harness, "b", is_disconnected=True)
    assert not federation_updates(before, "a")


def test_member_keeps_address_of_offline_sibling_and_drops_departed_one(harness):
    federate(harness, "both", "a", "b")
    federate(harness, "other", "c")
    update_cluster(harness, "b", host="10.0.0.2", port=6817, features=("big",))
    registry = sync_registry(harness, "a", Registry())
    update_cluster(harness, "b", is_disconnected=True)
    registry = sync_registry(harness, "a", registry)
    assert [(member.name, member.host, member.features) for member in registry.federation_of("A")] == [
        ("a", "", ()), ("b", "10.0.0.2", ("big",)),
    ]  # fmt: skip
    update_cluster(harness, "b", federation="other")
    assert [member.name for member in sync_registry(harness, "a", registry).federation_of("a")] == ["a"]
    update_cluster(harness, "a", federation="")
    assert sync_registry(harness, "a", registry).federation_of("a") == ()

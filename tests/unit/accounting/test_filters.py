"""Tests that sacctmgr conditions select the same rows as they do in slurmdbd."""

import pytest

from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import ClusterFlag, ProblemType


@pytest.fixture
def client(harness):
    """Return a root client of a registry that has a second cluster, `other`."""
    client = harness.client()
    client(Dbd.DBD_ADD_CLUSTERS, w.DbdClusters([w.DbCluster(name="other")]))
    client()
    return client


def test_cluster_flag_filter_skips_clusters_without_the_flag(harness, client):
    registry = harness.registry()
    assert harness.commit(registry.version, (registry.sites["other"].with_(flags=int(ClusterFlag.EXT)),), [])
    external, client = w.DbClusterCond(flags=ClusterFlag.EXT), harness.client()
    assert client(Dbd.DBD_MODIFY_CLUSTERS, w.DbdModifyClusters(external, w.DbCluster(classification=1))) == ["other"]
    assert not client(Dbd.DBD_GET_CLUSTERS, w.DbClusterCond(flags=0))  # 22.05 sends 0 for an unknown flag.


def test_resources_are_ordered_by_id_and_filtered_by_allowed_share(client):
    for name, share in (("matlab", 40), ("ansys", 50)):
        record = w.DbRes(name=name, count=10, clus_res_list=[w.DbClusRes("other", share, share)])
        client(Dbd.DBD_ADD_RES, w.DbdResources([record]))
    assert [row.name for row in client(Dbd.DBD_GET_RES, w.DbResCond())] == ["matlab", "ansys"]
    assert [row.name for row in client(Dbd.DBD_GET_RES, w.DbResCond(allowed_list=["40"], with_clusters=1))] == [
        "matlab"
    ]


def test_missing_association_on_named_cluster_is_listed_as_problem(client):
    cond = w.DbAddAssocCond(["lab"], w.DbAssocMembers(), cluster_list=["cluster"], user_list=["ann"])
    client(Dbd.DBD_ADD_ACCOUNTS_COND, w.DbdAddAccounts(cond))
    client(Dbd.DBD_ADD_USERS_COND, w.DbdAddUsers(cond, w.DbUser()))
    assert not client(Dbd.DBD_GET_PROBS, w.DbAssocCond())
    problems = {(row.acct or row.user, row.id) for row in client(Dbd.DBD_GET_PROBS, w.DbAssocCond(None, ["other"]))}
    assert problems == {("lab", ProblemType.ACCT_NO_ASSOC), ("ann", ProblemType.USER_NO_ASSOC)}


def test_reservation_query_with_only_a_start_ends_now(harness, client):
    for number, start_s in ((1, harness.now_s), (2, harness.now_s + 10**10)):
        reservation = w.DbReservation(
            id=number, name=f"r{number}", nodes="n1", time_start=start_s, time_end=start_s + 60
        )
        harness.queue_events(len(harness.log) + number, harness.now_s, [(Dbd.DBD_ADD_RESV, reservation)])
    harness.sacct()
    assert [row.id for row in client(Dbd.DBD_GET_RESVS, w.DbReservationCond())] == [1, 2]
    assert [row.id for row in client(Dbd.DBD_GET_RESVS, w.DbReservationCond(time_start=1))] == [1]


def test_local_cluster_matches_its_displayed_rpc_version(harness, client):
    harness.local_cluster = "cluster"
    (local,) = client(Dbd.DBD_GET_CLUSTERS, w.DbClusterCond(cluster_list=["cluster"]))
    clusters = client(Dbd.DBD_GET_CLUSTERS, w.DbClusterCond(rpc_version_list=[str(local.rpc_version)]))
    assert [row.name for row in clusters] == ["cluster"]

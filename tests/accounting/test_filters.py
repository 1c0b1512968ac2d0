"""Conditions of sacctmgr choose the rows that they choose at a slurmdbd."""

import pytest

from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import ClusterFlag, ProblemType


@pytest.fixture
def ask(ledger):
    ask = ledger.client()
    ask(Dbd.DBD_ADD_CLUSTERS, w.DbdClusters([w.DbCluster(name="other")]))
    ask()
    return ask


def test_clusters_without_a_flag_are_not_changed_by_it(ledger, ask):
    registry = ledger.registry()
    assert ledger.commit(registry.version, (registry.sites["other"].with_(flags=int(ClusterFlag.EXT)),), [])
    external, ask = w.DbClusterCond(flags=ClusterFlag.EXT), ledger.client()
    assert ask(Dbd.DBD_MODIFY_CLUSTERS, w.DbdModifyClusters(external, w.DbCluster(classification=1))) == ["other"]
    assert not ask(Dbd.DBD_GET_CLUSTERS, w.DbClusterCond(flags=0))  # what 22.05 makes of an unknown word


def test_resources_come_by_id_and_are_chosen_by_what_a_cluster_is_allowed(ask):
    for name, share in (("matlab", 40), ("ansys", 50)):
        record = w.DbRes(name=name, count=10, clus_res_list=[w.DbClusRes("other", share, share)])
        ask(Dbd.DBD_ADD_RES, w.DbdResources([record]))
    assert [each.name for each in ask(Dbd.DBD_GET_RES, w.DbResCond())] == ["matlab", "ansys"]
    assert [each.name for each in ask(Dbd.DBD_GET_RES, w.DbResCond(allowed_list=["40"], with_clusters=1))] == ["matlab"]


def test_who_has_no_place_on_the_cluster_that_is_named_is_a_problem(ask):
    here = w.DbAddAssocCond(["lab"], w.DbAssocMembers(), cluster_list=["cluster"], user_list=["ann"])
    ask(Dbd.DBD_ADD_ACCOUNTS_COND, w.DbdAddAccounts(here))
    ask(Dbd.DBD_ADD_USERS_COND, w.DbdAddUsers(here, w.DbUser()))
    assert not ask(Dbd.DBD_GET_PROBS, w.DbAssocCond())
    found = {(each.acct or each.user, each.id) for each in ask(Dbd.DBD_GET_PROBS, w.DbAssocCond(None, ["other"]))}
    assert found == {("lab", ProblemType.ACCT_NO_ASSOC), ("ann", ProblemType.USER_NO_ASSOC)}


def test_reservations_from_a_start_on_are_those_until_now(ledger, ask):
    for number, start_s in ((1, ledger.now_s), (2, ledger.now_s + 10**10)):
        told = w.DbReservation(id=number, name=f"r{number}", nodes="n1", time_start=start_s, time_end=start_s + 60)
        ledger.note(len(ledger.log) + number, ledger.now_s, [(Dbd.DBD_ADD_RESV, told)])
    ledger.sacct()
    assert [each.id for each in ask(Dbd.DBD_GET_RESVS, w.DbReservationCond())] == [1, 2]
    assert [each.id for each in ask(Dbd.DBD_GET_RESVS, w.DbReservationCond(time_start=1))] == [1]


def test_a_controllers_own_cluster_is_chosen_by_the_version_that_is_shown_of_it(ledger, ask):
    ledger.own_cluster = "cluster"
    (own,) = ask(Dbd.DBD_GET_CLUSTERS, w.DbClusterCond(cluster_list=["cluster"]))
    found = ask(Dbd.DBD_GET_CLUSTERS, w.DbClusterCond(rpc_version_list=[str(own.rpc_version)]))
    assert [each.name for each in found] == ["cluster"]

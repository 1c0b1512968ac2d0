"""Tests of the spelling of new users, and of records that are added before those that they refer to."""

import pytest

from flurm.config import Config
from flurm.net.persistent import PersistentRpcError
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from tests.support.accounting.harness import ANN


@pytest.mark.parametrize(("preserve", "spell"), [(True, str), (False, str.lower)])
def test_user_keeps_one_spelling_and_is_found_by_any(harness, sacctmgr, preserve, spell):
    harness.config = Config(preserve_case_user=preserve)
    for line in ("add user MiXed account=lab", "add user mixed account=shop", "add coordinator account=lab name=MIXED"):
        assert sacctmgr(line)[0] == 0
    assert sacctmgr("list assoc user=MIXED format=user")[1] == [spell("MiXed")] * 2
    with pytest.raises(PersistentRpcError, match="already exists"):
        sacctmgr("modify user ann set newname=mixED")
    sacctmgr("modify user mixed set newname=OTher")
    assert harness.registry().users[spell("OTher")].coordinates == ("lab",)
    sacctmgr("delete user other")
    assert sacctmgr("list user format=user")[1] == ["ann", "ben", "root"]


def test_load_preserves_case(harness, sacctmgr, tmp_path):
    harness.config = Config(preserve_case_user=True)
    (tmp_path / "dump").write_text("Cluster - 'cluster'\nParent - 'lab'\nUser - 'MiXed':DefaultAccount='lab'\n")
    assert sacctmgr(f"load {tmp_path}/dump")[0] == 0
    assert sacctmgr("list assoc user=mixed format=user")[1] == ["MiXed"]


def test_account_may_get_its_default_qos_later_but_a_user_may_not(sacctmgr):
    for line in ("add qos high", "add account new defaultqos=high", "modify account new set maxjobs=3"):
        assert sacctmgr(line)[0] == 0
    with pytest.raises(PersistentRpcError, match="default QOS"):
        sacctmgr("add user ann account=new")
    sacctmgr("modify account new set qos+=high")
    assert sacctmgr("add user ann account=new")[0] == 0


def test_refused_association_does_not_add_its_user(harness, sacctmgr):
    harness.add_coordinator("lab", "ann")
    request = harness.client(ANN)
    with pytest.raises(PersistentRpcError, match="privilege"):
        request(Dbd.DBD_ADD_ASSOCS, w.DbdAssocs([w.DbAssocMembers(cluster="cluster", acct="shop", user="cat")]))
    request(Dbd.DBD_ADD_ASSOCS, w.DbdAssocs([w.DbAssocMembers(cluster="cluster", acct="lab", user="dog")]))
    request()
    assert sacctmgr("list user format=user")[1] == ["ann", "ben", "dog", "root"]

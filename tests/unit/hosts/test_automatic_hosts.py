"""The enrolment of automatic hosts, and the keys that they get."""

import pytest

from flurm.app import spare_host
from flurm.config.directories import is_spare
from flurm.config.key_file import key_id
from flurm.controller.join import rotation, tokens
from flurm.controller.join.credential import HostCredential
from flurm.controller.join.messages import JoinRequest, Step
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Rejected
from flurm.core.records.cluster import EnrolledHost
from tests.support.core.world import EMPTY_CLUSTER

KEY, NOW_S = b"k" * 128, 1_000_000
CREDENTIALS = {name: HostCredential() for name in ("controller/spare", "controller/dedicated", "node/plain")}


def commit(cluster, command):
    return apply(cluster, c.decode(c.encode(command))).cluster


@pytest.fixture
def cluster():
    cluster = EMPTY_CLUSTER
    for host_id, credential in CREDENTIALS.items():
        host = EnrolledHost(*host_id.split("/"), "10.0.0.1", 0, credential.public_key, key_id(KEY))
        cluster = commit(cluster, c.EnrolHost(now_s=NOW_S, host=host.with_(is_automatic=host.name == "spare")))
    return cluster


def authenticate(cluster, host_id, signer=None, name=None, key=KEY):
    signature = CREDENTIALS[signer or host_id].sign(host_id, "a")
    request = JoinRequest("", name or host_id.split("/")[1], "a", Step.ADMINISTER, host_id=host_id, signature=signature)
    return rotation.authenticate_automatic_host(cluster, request, key, NOW_S)


def test_only_an_automatic_host_may_offer_itself_or_administer(cluster):
    assert authenticate(cluster, "controller/spare") == cluster.hosts["controller/spare"]
    assert authenticate(cluster, "node/plain") is None
    assert authenticate(cluster, "controller/dedicated") is None
    assert authenticate(cluster, "controller/spare", signer="node/plain") is None
    assert authenticate(cluster, "controller/spare", name="plain") is None
    assert authenticate(cluster, "controller/spare", key=b"n" * 128) is None


def test_forgotten_host_is_refused_unless_it_has_enrolled_again(cluster):
    host = cluster.hosts["controller/spare"]
    assert commit(cluster, c.ForgetHost(now_s=NOW_S, id=host.id, public_key=b"earlier")).hosts == cluster.hosts
    cluster = commit(cluster, c.ForgetHost(now_s=NOW_S, id=host.id, public_key=host.public_key))
    assert authenticate(cluster, host.id) is None


def test_leaving_host_may_administer_until_it_is_removed(cluster):
    cluster = commit(cluster, c.RetireHost(now_s=NOW_S, id="controller/spare"))
    assert authenticate(cluster, "controller/spare").is_leaving
    cluster = commit(cluster, c.RetireHost(now_s=NOW_S, id="controller/spare", revokes=True))
    assert authenticate(cluster, "controller/spare") is None
    assert [host.name for host in rotation.find_recipients(cluster, [], KEY) if host.is_automatic] == []


def test_only_an_automatic_host_can_be_retired(cluster):
    assert commit(cluster, c.RetireHost(now_s=NOW_S, id="controller/spare")).hosts["controller/spare"].is_leaving
    assert isinstance(apply(cluster, c.RetireHost(now_s=NOW_S, id="node/plain")).reply, Rejected)


def test_spare_gets_a_new_ca_key_unless_it_was_offline(cluster):
    recipients = rotation.find_recipients(cluster, ["dedicated"], KEY)
    command = rotation.build_command(cluster, recipients, KEY, NOW_S, replaces_ca=True)
    cluster = commit(cluster, command)
    spare, late_s = cluster.hosts["controller/spare"], command.rotation.end_s
    assert CREDENTIALS[spare.id].unseal(spare.sealed_keys).ca_key
    assert not rotation.is_late_spare(cluster, spare, ["dedicated"], NOW_S)
    assert rotation.is_late_spare(cluster, spare, ["dedicated"], late_s)
    assert not rotation.is_late_spare(cluster, spare, ["spare"], late_s)


def test_token_of_an_automatic_host_names_its_role():
    assert tokens.role_of(tokens.new_id(tokens.AUTO)) == tokens.AUTO


def test_interrupted_demotion_leaves_no_state_for_the_next_controller(tmp_path):
    for name in ("raft", "snapshots", "tls"):
        (tmp_path / name).mkdir()
    spare_host.mark_spare(str(tmp_path))
    assert not is_spare(str(tmp_path))
    (tmp_path / "raft").rmdir()
    assert is_spare(str(tmp_path))
    spare_host.promote(str(tmp_path))
    assert sorted(path.name for path in tmp_path.iterdir()) == [spare_host.FORMER_STATE, "tls"]


def test_promotion_keeps_a_restored_backup(tmp_path):
    spare_host.mark_spare(str(tmp_path))
    for name in ("raft", "snapshots"):
        (tmp_path / name).mkdir()
    spare_host.promote(str(tmp_path))
    assert sorted(path.name for path in tmp_path.iterdir()) == ["raft", "snapshots"]


def test_enrolment_records_that_a_host_cannot_replace_its_keys(cluster):
    host = cluster.hosts["controller/spare"].with_(has_fixed_keys=True)
    assert commit(cluster, c.EnrolHost(now_s=NOW_S, host=host)).hosts[host.id].has_fixed_keys

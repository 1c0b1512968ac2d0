"""Editing, merging and signing of the managed configuration."""

import tomllib

import pytest

from flurm.app.managed_host import seed_cluster
from flurm.bridge.cluster_config import decode_update, encode_update, may_have_stale_nodes
from flurm.config import ConfigError, load
from flurm.config.managed.cache import DEFAULT_TEXT, ClusterConfig
from flurm.config.managed.editing import set_key, unset_key
from flurm.core.records.cluster import Cluster, ConfigRevision
from flurm.node.daemon.memory_limits import memory_limit_settings
from protocol.auth import MungeKey, Signer

SIGNER = Signer(MungeKey(b"k" * 32), 0, 0)


def node_config(text, **host):
    return load(None, overrides={"host_role": "node", "state_dir": "/none", **host}, cluster=ClusterConfig(text))


@pytest.mark.parametrize(
    ("key", "value", "table"),
    [
        ("kill_wait", "5", {"kill_wait": 5}),
        ("max_time_limit", "08:00:00", {"max_time_limit": "08:00:00"}),
        ("prolog", "/a b#c", {"slurm": {"Prolog": "/a b#c"}}),
        ("topology_yaml", '\ufeff- a\\\r\n  b: "c"', {"topology_yaml": '- a\\\n  b: "c"'}),
        ("RequeueExit", "1,2", {"slurm": {"RequeueExit": "1,2"}}),
        ("ConstrainDevices", "no", {"cgroup": {"ConstrainDevices": "no"}}),
        ("oidc_user_map.a.b@example.org", "alice", {"oidc_user_map": {"a.b@example.org": "alice"}}),
        ("nodes.a.lab.features", '["x"]', {"nodes": [{"name": "a.lab", "features": ["x"]}]}),
    ],
)
def test_key_goes_into_its_table(key, value, table):
    assert tomllib.loads(set_key(DEFAULT_TEXT, key, value)) == {"flurm": table}


@pytest.mark.parametrize(
    "text",
    [
        "# why\n",
        "[flurm] # why",
        "flurm.min_job_age = 9 # why\n",
        "[flurm.slurm] # why\nPROLOG = '/old'\n",
        "[flurm] # why\npartitions = [{name = 'debug'}]\nslurm = {Epilog = '/e'}\n",
        "[[flurm.partitions]] # why\nname = 'debug'\n[flurm]\nmin_job_age = 9\n",
    ],
)
def test_editing_keeps_comments_and_the_default_partition_in_any_layout(text):
    for key, value in (("partitions.a.max_time", "5"), ("Prolog", "/p"), ("partitions.b.hidden", "true")):
        text = set_key(text, key, value)
    config = node_config(text := set_key(unset_key(text, "partitions.a"), "kill_wait", "3"))
    assert [(item.name, item.default) for item in config.partitions] == [("debug", True), ("b", False)]
    assert (config.prolog, config.kill_wait, "# why" in text) == (("/p",), 3, True)


def test_host_keys_override_the_cluster_within_a_table():
    config = node_config("[flurm.slurm]\nProlog = '/p'\nEpilog = '/e'", slurm={"Prolog": "/own"})
    assert (config.prolog, config.epilog) == (("/own",), ("/e",))


@pytest.mark.parametrize(
    ("keys", "percent"),
    [
        ("AllowedRAMSpace=110", 110),
        ("ConstrainDevices=false", 100),
        ("ConstrainRAMSpace=false\nConstrainSwapSpace=false", 0),
    ],
)
def test_cgroup_table_sets_the_memory_limit(keys, percent):
    config = node_config(f"[flurm.cgroup]\n{keys}")
    assert memory_limit_settings(config, "n1", config.cgroup)["ram_percent"] == percent


def test_corrupt_cache_is_reported(tmp_path):
    (tmp_path / "cluster.json").write_text("{")
    with pytest.raises(ConfigError, match="corrupt"):
        load(None, overrides={"state_dir": str(tmp_path)})


def test_seeding_keeps_secrets_on_the_host(tmp_path):
    path = tmp_path / "flurm.toml"
    path.write_text("[flurm]\nstate_dir = 'state'\n[flurm.slurm]\nProlog = '/p'\nJobCompPass = 'xyzzy'\n")
    config = seed_cluster(path, load(path), {"slurmctld_host": "127.0.0.2"}, {})
    assert node_config(config.cluster_text).slurm["Prolog"] == "/p"
    assert [file.name for file in tmp_path.rglob("*.*") if "xyzzy" in file.read_text()] == ["flurm.toml"]
    assert path.stat().st_mode & 0o777 == 0o600


def test_update_of_another_cluster_is_rejected():
    with pytest.raises(ValueError, match="not signed"):
        decode_update(encode_update(ClusterConfig(), 1, 0, Signer(MungeKey(b"x" * 32), 0, 0)), SIGNER, 0, 300)


def test_old_update_is_rejected():
    with pytest.raises(ValueError, match="expired"):
        decode_update(encode_update(ClusterConfig(), 1, 0, SIGNER), SIGNER, 301, 300)


def test_new_leader_repeats_only_recent_notifications():
    cluster = Cluster(config_history=(ConfigRevision(1, DEFAULT_TEXT, time_s=100),))
    assert [may_have_stale_nodes(cluster, now_s) for now_s in (101, 200)] == [True, False]

"""Every new cluster without a slurm.conf gets the same settings. An upgraded one keeps its policy."""

import pytest

from flurm.app.managed_host import seed_cluster, seed_defaults
from flurm.config import load
from flurm.config.roles import ConfigRole

HOST = {"slurmctld_host": "127.0.0.2", "embedded_node": False}
LAB = {
    "proportional": True,
    "shares": (0.5, 20, 2),
    "fair": True,
    "gpu_check": True,
    "architecture": True,
    "retention": "7d",
    "except": "MEMLOCK",
    "minutes": None,
    "ports": "60001-63000",
}
UPGRADED = LAB | dict.fromkeys(("proportional", "fair", "gpu_check", "architecture"), False)
UPGRADED |= {"shares": (1, None, None), "retention": None}
NODES = "[[flurm.nodes]]\nname = 'n[1-2]'\n"


@pytest.fixture
def configure(tmp_path):
    """Return a function that loads a flurm.toml with the given lines, or the defaults for None."""
    state_dir, path = tmp_path / "state", tmp_path / "flurm.toml"
    state_dir.mkdir()

    def load_lines(lines, **options):
        if lines is None:
            return load(None, overrides={"state_dir": str(state_dir)}, **options)
        path.write_text(f"[flurm]\nstate_dir = 'state'\n{lines}\n")
        return load(path, **options)

    return load_lines


def run_controller(tmp_path):
    (tmp_path / "state/raft").mkdir()


def summary(config):
    return {
        "proportional": config.proportional_defaults and config.def_mem_per_cpu is None,
        "fair": config.fair_sharing,
        "gpu_check": config.gpu_health_check and config.avoid_occupied_gpus,
        "architecture": config.architecture_features,
        "shares": (config.max_job_share, config.max_retries, config.retries_keeping_priority),
        "retention": config.job_retention,
        "except": config.propagate_resource_limits_except,
        "minutes": config.partitions[0].default_time,
        "ports": config.slurm.get("SrunPortRange"),
    }


def test_new_cluster_lets_one_user_submit_100000_tasks_and_leaves_room_for_small_jobs(configure):
    seed_defaults(configure(""))
    config = configure("")
    assert min(config.max_array_size - 1, config.max_job_count * config.max_job_share) == 100_000
    assert config.room_for_cpu_jobs


@pytest.mark.parametrize("lines", [None, "", NODES])
def test_start_from_empty_state_stores_the_defaults_once(configure, lines):
    assert seed_defaults(configure(lines))
    assert summary(configure(lines)) == LAB
    assert not seed_defaults(configure(lines))


@pytest.mark.parametrize("lines", [None, "", NODES])
def test_init_from_empty_state_stores_the_defaults(tmp_path, configure, lines):
    assert summary(seed_cluster(tmp_path / "flurm.toml", configure(lines), HOST, {})) == LAB


@pytest.mark.parametrize("lines", [None, "", NODES])
def test_upgraded_cluster_keeps_its_policy_through_start_and_init(tmp_path, configure, lines):
    run_controller(tmp_path)
    assert not seed_defaults(configure(lines))
    assert summary(configure(lines)) == UPGRADED
    assert summary(seed_cluster(tmp_path / "flurm.toml", configure(lines), HOST, {})) == UPGRADED


def test_controller_that_joins_stores_nothing(configure):
    assert not seed_defaults(configure("raft_bootstrap = false"))


def test_cluster_with_a_slurm_conf_gets_none_of_the_defaults(tmp_path, configure):
    (tmp_path / "slurm.conf").write_text("ClusterName=c\nSlurmctldHost=h\nNodeName=n\nPartitionName=p Nodes=n\n")
    assert not seed_defaults(config := configure("slurm_conf = 'slurm.conf'"))
    assert summary(config) == UPGRADED | {"except": None, "ports": None}


@pytest.mark.parametrize("role", list(ConfigRole))
def test_file_that_is_created_later_overrides_only_its_own_keys(configure, role):
    seed_defaults(configure(None))
    assert summary(configure("max_retries = 5", role=role)) == LAB | {"shares": (0.5, 5, 2)}


@pytest.mark.parametrize(
    ("lines", "changed"),
    [
        ("default_time_limit = 60", {"minutes": 60}),
        ("propagate_resource_limits = 'NONE'", {"except": None}),
        ("propagate_resource_limits_except = 'CORE'", {"except": "CORE"}),
        ("[flurm.slurm]\npropagateresourcelimits = 'NONE'", {"except": None}),
        ("[flurm.slurm]\nAccountingStorageType = 'accounting_storage/none'", {"fair": False}),
    ],
)
def test_new_cluster_keeps_what_its_file_says(tmp_path, configure, lines, changed):
    seed_defaults(configure(lines))
    assert summary(configure(lines)) == LAB | changed
    assert summary(seed_cluster(tmp_path / "flurm.toml", configure(lines), HOST, {})) == LAB | changed


def test_init_combines_the_stored_slurm_keys_with_those_of_the_file(tmp_path, configure):
    (tmp_path / "state/cluster.json").write_text(r'{"text": "[flurm.slurm]\nPrivateData = \"jobs\"\n"}')
    config = seed_cluster(tmp_path / "flurm.toml", configure("[flurm.slurm]\nProlog = '/p'"), HOST, {})
    assert (config.slurm["PrivateData"], config.slurm["Prolog"]) == ("jobs", "/p")


@pytest.mark.parametrize(("lines", "is_managed"), [(None, True), ("log_dir = 'log'", True), (NODES, False)])
def test_flurm_config_manages_a_cluster_unless_its_file_lists_other_hosts(configure, lines, is_managed):
    assert configure(lines).is_managed == is_managed

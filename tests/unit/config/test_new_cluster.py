"""New clusters get settings for GPU jobs. Other clusters keep theirs, and `flurm doctor` says how to adopt them."""

import re

import pytest

from flurm.app.managed_host import seed_cluster, seed_single_machine
from flurm.bridge.configure import build_configure_command
from flurm.bridge.released_fields import for_machine_version
from flurm.cli.doctor import defaults
from flurm.config import load
from flurm.config.managed.cache import ClusterConfig
from flurm.config.managed.editing import set_key

HOST = {"slurmctld_host": "127.0.0.2", "embedded_node": False}


@pytest.fixture
def load_machine(tmp_path):
    """Return a function that loads the configuration of a single machine without a file."""
    return lambda **options: load(None, overrides={"state_dir": str(tmp_path / "state")}, **options)


def run_controller(tmp_path):
    (tmp_path / "state/raft").mkdir(parents=True)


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


OLD = {
    "proportional": False,
    "shares": (1, None, None),
    "fair": False,
    "gpu_check": False,
    "architecture": False,
    "retention": None,
    "except": None,
    "minutes": 60,
    "ports": None,
}
STARTED = OLD | {"fair": True, "proportional": True, "shares": (0.5, 20, 2), "gpu_check": True, "except": "MEMLOCK"}
STARTED |= {"retention": "7d", "architecture": True}
JOINED = STARTED | {"minutes": None, "ports": "60001-63000"}


def test_start_from_empty_state_stores_the_defaults(tmp_path, load_machine):
    (tmp_path / "state").mkdir()
    assert seed_single_machine(load_machine())
    assert summary(load_machine()) == STARTED
    assert not seed_single_machine(load_machine())


def test_start_of_an_upgraded_cluster_keeps_its_settings(tmp_path, load_machine):
    run_controller(tmp_path)
    assert not seed_single_machine(load_machine())
    assert summary(load_machine()) == OLD


def test_start_with_a_file_stores_nothing(tmp_path):
    (path := tmp_path / "flurm.toml").write_text("[flurm]\nstate_dir = '.'\n")
    assert not seed_single_machine(load(path))
    assert summary(load(path)) == OLD


def test_init_from_empty_state_stores_the_defaults(tmp_path, load_machine):
    assert summary(seed_cluster(tmp_path / "flurm.toml", load_machine(), HOST, {})) == JOINED


def test_init_completes_the_defaults_of_a_new_single_machine(tmp_path, load_machine):
    run_controller(tmp_path)
    current = load_machine(cluster=ClusterConfig("[flurm]\nproportional_defaults = true\n"))
    assert summary(seed_cluster(tmp_path / "flurm.toml", current, HOST, {})) == JOINED


def test_init_keeps_the_settings_of_an_upgraded_single_machine(tmp_path, load_machine):
    run_controller(tmp_path)
    assert summary(seed_cluster(tmp_path / "flurm.toml", load_machine(), HOST, {})) == OLD


def test_init_keeps_what_the_file_of_a_new_cluster_says(tmp_path):
    (path := tmp_path / "flurm.toml").write_text(
        "[flurm]\nstate_dir = 'state'\ndefault_time_limit = 5\n[flurm.slurm]\npropagateresourcelimits = 'NONE'\n"
    )
    assert summary(seed_cluster(path, load(path), HOST, {})) == JOINED | {"minutes": 5, "except": None}


def test_doctor_prints_the_command_that_adopts_the_defaults(tmp_path, load_machine):
    run_controller(tmp_path)
    old = seed_cluster(tmp_path / "flurm.toml", load_machine(), HOST, {})
    (finding,) = defaults.check(old)
    text = old.cluster_text
    for argument in re.search("`flurm config set (.*)`", finding.advice)[1].split():
        text = set_key(text, *argument.split("="))
    adopted = load(old.source, cluster=ClusterConfig(text))
    assert summary(adopted) == JOINED
    assert list(defaults.check(adopted)) == []


def test_doctor_names_the_lines_for_a_cluster_with_its_own_file(tmp_path):
    (path := tmp_path / "flurm.toml").write_text(
        "[flurm]\ngpu_health_check = false\nmax_job_share = 1\nmax_retries = 5\nretries_keeping_priority = 5\n"
        "avoid_occupied_gpus = false\nfair_sharing = false\njob_retention = 0\narchitecture_features = false\n"
    )
    (finding,) = defaults.check(load(path))
    assert finding.advice == (
        'to adopt them, add `proportional_defaults = true` under [flurm], `PropagateResourceLimitsExcept = "MEMLOCK"` '
        f"under [flurm.slurm] to {path} on every host, and run `flurm scontrol reconfigure`"
    )


def test_controllers_of_the_previous_release_never_see_the_setting():
    config = load(None, overrides={"proportional_defaults": True})
    command = build_configure_command(config, now_s=0, keep_changes=True)
    assert [for_machine_version(command, n).settings.proportional_defaults for n in (6, 7)] == [False, True]

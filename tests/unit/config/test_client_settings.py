"""Settings in the generated slurm.conf for Slurm's clients, FLURM's clients and pam_slurm_adopt."""

import pytest

from flurm.config import Config, load, render_slurm_conf
from flurm.config.discovery import has_lab_defaults
from flurm.config.drop_in import load_drop_in
from flurm.config.managed.cache import DEFAULT_TEXT, ClusterConfig
from flurm.config.managed.editing import set_key
from flurm.config.roles import ConfigRole


def render(**settings: str) -> str:
    text = DEFAULT_TEXT
    for key, value in settings.items():
        text = set_key(text, key, value)
    host = {"host_role": "node", "state_dir": "/state", "spool_dir": "/spool"}
    return render_slurm_conf(load(None, overrides=host, cluster=ClusterConfig(text)))


@pytest.mark.parametrize(
    ("key", "value", "expected"),
    [
        ("MetricsType", "metrics/openmetrics", None),
        ("SallocDefaultCommand", "bash", None),
        ("SwitchType", "switch/hpe_slingshot", None),
        ("PrologFlags", "ForceRequeueOnFail,X11", "X11"),
        ("PrologFlags", "RunInJob", "Contain"),
        ("SrunPortRange", "60001-63000", "60001-63000"),
        ("BcastExclude", "/opt", "/opt"),
    ],
)
def test_clients_get_only_what_every_release_accepts(key, value, expected):
    assert dict(line.split("=", 1) for line in render(**{key: value}).splitlines()[2:]).get(key) == expected


def test_node_tells_its_clients_where_its_spool_is():
    assert "SlurmdSpoolDir=/spool/slurmd" in render().splitlines()


def test_flurms_commands_get_the_settings_that_slurms_would_reject(tmp_path):
    settings = {
        "CliFilterParameters": "cli_filter_lua_path=/etc/my#filter.lua",
        "TaskPluginParam": "OOMKillStep",
        "TopologyPlugin": "topology/block",
    }
    (path := tmp_path / "slurm.conf").write_text(render(**settings))
    config = load_drop_in(path, "SlurmctldDebug", role=ConfigRole.COMMAND)
    assert (config.cli_filter_lua_path, config.oom_kill_step, config.topology_plugin) == (
        "/etc/my#filter.lua", True, "topology/block",
    )  # fmt: skip


def test_settings_of_a_sites_own_file_reach_its_clients(tmp_path):
    (path := tmp_path / "slurm.conf").write_text(
        "ClusterName=site\nSlurmctldHost=ctl\nMetricsType=metrics/openmetrics\n"
    )
    config = load(None, overrides={"slurm_conf": str(path)}, role=ConfigRole.COMMAND)
    assert "MetricsType=metrics/openmetrics" in render_slurm_conf(config).splitlines()


@pytest.mark.parametrize("site_conf", [None, "/etc/slurm/slurm.conf"])
def test_generated_file_tells_commands_whether_the_cluster_has_lab_defaults(tmp_path, site_conf):
    (path := tmp_path / "slurm.conf").write_text(render_slurm_conf(Config(slurm_conf=site_conf)))
    assert has_lab_defaults(Config(slurm_conf=str(path))) == (site_conf is None)

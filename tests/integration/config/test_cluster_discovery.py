"""Tests of which cluster commands such as `flurm status` and `flurm squeue` use when no file is given."""

import os
import socket
import subprocess
import sys
import threading
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from flurm.cli import flurmd, slurmd
from flurm.cli.admin import backup
from flurm.cli.cluster.doctor.check_context import DoctorContext
from flurm.cli.common import control_request, read_config
from flurm.cli.daemons import node
from flurm.config import ConfigError, discovery, load
from flurm.config.discovery import CONTROL_SOCKET, discover_config, load_controller_config
from flurm.config.drop_in import load_drop_in
from flurm.storage.backup import create_offline
from tests.support.controller.in_process import running_controller
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

FILES_BY_STATE = {
    "nothing": (),
    "did not start": ("raft",),
    "stopped": ("raft/hard_state",),
    "runs": ("raft/hard_state", CONTROL_SOCKET),
}


@pytest.fixture
def set_up_host(tmp_path, monkeypatch):
    """Fake a host with a site slurm.conf, and return a function that fills the user's and site's state directories."""
    conf, load_module = tmp_path / "slurm.conf", sys.modules["flurm.config.load"]
    conf.write_text(f"ClusterName=c\nSlurmctldHost=localhost\nStateSaveLocation={tmp_path}/sites\n")
    monkeypatch.delenv("FLURM_CONF", raising=False)
    monkeypatch.setenv("SLURM_CONF", str(conf))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "own"))
    monkeypatch.setattr(load_module, "SYSTEM_CONFIG_FILES", ())
    monkeypatch.setattr(load_module, "SYSTEM_STATE_DIR", str(tmp_path / "own/flurm"))

    def create_state(user_state, site_state):
        for owner, state in (("own", user_state), ("sites", site_state)):
            for name in FILES_BY_STATE[state]:
                (tmp_path / owner / "flurm" / name).mkdir(parents=True)

    return create_state


@pytest.mark.parametrize(
    ("user_state", "site_state", "expected"),
    [
        ("nothing", "nothing", "own"),
        ("nothing", "stopped", "sites"),
        ("did not start", "stopped", "sites"),
        ("stopped", "stopped", "own"),
        ("stopped", "runs", "sites"),
        ("runs", "runs", "own"),
    ],
)
def test_controller_started_as_slurmctld_is_found_through_slurm_conf(
    tmp_path, set_up_host, user_state, site_state, expected
):
    set_up_host(user_state, site_state)
    assert Path(load_controller_config().state_dir) == tmp_path / expected / "flurm"


@pytest.mark.parametrize("user_state", ["nothing", "did not start"])
@pytest.mark.parametrize("site_state", ["stopped", "runs"])
def test_start_does_not_create_empty_cluster_in_place_of_site_cluster(set_up_host, user_state, site_state):
    set_up_host(user_state, site_state)
    with pytest.raises(click.ClickException, match="start it with `slurmctld`"):
        read_config(None, to_start=True)


@pytest.mark.parametrize(
    ("user_state", "site_state"), [("nothing", "nothing"), ("stopped", "stopped"), ("stopped", "runs")]
)
def test_start_uses_personal_cluster_alongside_site_cluster(tmp_path, set_up_host, user_state, site_state):
    set_up_host(user_state, site_state)
    assert Path(read_config(None, to_start=True).state_dir) == tmp_path / "own/flurm"


def test_start_with_explicit_config_ignores_site_cluster(tmp_path, set_up_host):
    set_up_host("nothing", "stopped")
    (tmp_path / "trial.toml").write_text("[flurm]\n")
    assert read_config(tmp_path / "trial.toml", to_start=True).slurm_conf is None


@thorough_only
@pytest.mark.parametrize(("name", "expected"), [("c", "sites"), ("another", "own")])
@pytest.mark.parametrize("piped", [False, True])
def test_site_backup_is_restored_to_slurmctld_state_directory_on_new_disk(tmp_path, set_up_host, name, expected, piped):
    conf = tmp_path / "slurm.conf"
    conf.write_text(conf.read_text().replace("localhost", f"{socket.gethostname().partition('.')[0]}(127.0.0.1)"))
    (tmp_path / "sites").mkdir()
    with running_controller(tmp_path) as old:
        wait_until(lambda: old.system.env.published.is_active_leader)
    create_offline(Path(old.config.state_dir), tmp_path / "backup", name)
    with subprocess.Popen(["cat", tmp_path / "backup"], stdout=subprocess.PIPE) as cat:
        file = f"/dev/fd/{cat.stdout.fileno()}" if piped else str(tmp_path / "backup")
        result = CliRunner().invoke(backup.restore, [file], catch_exceptions=False)
    assert [path.parts[-3] for path in tmp_path.glob("*/flurm/raft")] == [expected], result.output
    assert (f"{tmp_path}/sites/flurm for `slurmctld`" in result.output) == (expected == "sites")


def test_stopped_site_controller_error_suggests_slurmctld(set_up_host):
    set_up_host("nothing", "stopped")
    with pytest.raises(click.ClickException, match="start one with `slurmctld`"):
        control_request(read_config(None), "/api/status")


@pytest.fixture
def client_conf(tmp_path, monkeypatch):
    """Set up a site whose flurm.toml only locates the state, and return the path of its generated client file."""
    (tmp_path / "slurm.conf").write_text("ClusterName=site\nSlurmctldHost=c1\nSlurmctldHost=c2\n")
    (tmp_path / "flurm.toml").write_text(f'[flurm]\nstate_dir = "{tmp_path}/state"\ncontroller_name = "c1"\n')
    (tmp_path / "state").mkdir()
    monkeypatch.setenv("SLURM_CONF", str(tmp_path / "slurm.conf"))
    monkeypatch.setenv("FLURM_CONF", str(tmp_path / "flurm.toml"))
    return tmp_path / "state" / discovery.CLIENT_CONF


@pytest.mark.parametrize(("name", "controllers"), [("site", 2), ("cluster", 0), ("other", 0)])
def test_slurm_conf_is_used_if_state_directory_belongs_to_its_cluster(client_conf, name, controllers):
    client_conf.write_text(f"# for clients\nClusterName={name}\n")
    for config_path in (None, client_conf.parents[1] / "flurm.toml"):
        assert len(read_config(config_path).controllers) == controllers


def test_start_does_not_turn_slurmctld_state_into_single_host_cluster(client_conf):
    client_conf.write_text("ClusterName=site\n")
    with pytest.raises(click.ClickException, match="start it with `slurmctld`"):
        read_config(None, to_start=True)


@pytest.mark.parametrize(
    ("line", "is_explicit", "port"),
    [
        ("http_port = 9091", False, 7000),
        ("http_port = 9091", True, 6817),
        ("slurmctld_port = 7001", False, 7001),
        ('cluster_name = "own"', False, 6817),
        ('controllers = [{ name = "c1", host = "c1" }]', False, 6817),
    ],
)
def test_system_flurm_toml_without_cluster_defers_to_slurm_conf(tmp_path, monkeypatch, line, is_explicit, port):
    toml_path, load_module = tmp_path / "flurm.toml", sys.modules["flurm.config.load"]
    toml_path.write_text(f"[flurm]\n{line}\n")
    (tmp_path / "slurm.conf").write_text("ClusterName=site\nSlurmctldHost=localhost\nSlurmctldPort=7000\n")
    monkeypatch.setenv("FLURM_CONF", str(toml_path) if is_explicit else "")
    monkeypatch.setenv("SLURM_CONF", str(tmp_path / "slurm.conf"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(load_module, "SYSTEM_CONFIG_FILES", (str(toml_path),))
    monkeypatch.setattr(load_module, "SYSTEM_STATE_DIR", str(tmp_path / "flurm"))
    assert discover_config().slurmctld_port == DoctorContext(None).client_config.slurmctld_port == port
    assert (discovery.other_cluster_slurm_conf(load_controller_config()) is not None) is (port == 7000)


@pytest.fixture
def slow_home(tmp_path_factory, monkeypatch):
    """Yield (state directory, event) for a personal cluster that exists alongside a site's.

    Access to the directory blocks for half a second unless the event is set.
    """
    directory, load_module = tmp_path_factory.mktemp("h"), sys.modules["flurm.config.load"]
    state_dir, responsive, access = directory / "flurm", threading.Event(), os.access
    state_dir.mkdir()
    (state_dir / "slurm.conf").write_text("ClusterName=own\nSlurmctldHost=localhost\n")
    (directory / "slurm.conf").write_text(
        f"ClusterName=site\nSlurmctldHost=localhost\nStateSaveLocation={directory}/site\n"
    )
    monkeypatch.delenv("FLURM_CONF", raising=False)
    monkeypatch.delenv("SLURM_CONF", raising=False)
    monkeypatch.setenv("XDG_STATE_HOME", str(directory))
    monkeypatch.setattr(load_module, "SYSTEM_CONFIG_FILES", ())
    monkeypatch.setattr(load_module, "SYSTEM_STATE_DIR", str(state_dir))
    monkeypatch.setattr(discovery, "SYSTEM_STATE_DIR", str(directory / "none"))
    monkeypatch.setattr(discovery, "SYSTEM_SLURM_CONF", str(directory / "slurm.conf"))
    monkeypatch.setattr(discovery, "HOME_TIMEOUT_S", 0.01)

    def slow_access(path, mode, **kwargs):
        if str(path).startswith(f"{state_dir}/"):
            responsive.wait(0.5)
            responsive.set()
        return access(path, mode, **kwargs)

    monkeypatch.setattr(os, "access", slow_access)
    yield state_dir, responsive
    responsive.set()


@pytest.mark.parametrize(
    ("leftovers", "expected"),
    [("munge.key raft", "site"), ("munge.key raft raft/hard_state", "cluster"), ("munge.key", "cluster")],
    ids=["a start has failed", "a controller has run", "a cluster was joined"],
)
def test_failed_personal_start_does_not_hide_site_cluster(slow_home, leftovers, expected):
    state_dir, responsive = slow_home
    responsive.set()
    (state_dir / "slurm.conf").unlink()
    for name in leftovers.split():
        (state_dir / name).mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(discovery, "HOME_TIMEOUT_S", 60)
        assert discover_config().cluster_name == expected


SALLOC_ENV = "SLURM_JOB_ID=7 SLURM_JOBID=7 SLURM_CLUSTER_NAME=site"
NODE_ENV = f"{SALLOC_ENV} SLURMD_NODENAME=n1"


@pytest.mark.parametrize(
    ("variables", "started_in", "expected"),
    [
        pytest.param(NODE_ENV, None, "site", id="started elsewhere"),
        pytest.param(NODE_ENV, "71", "site", id="started in another job"),
        pytest.param(NODE_ENV, "7", "own", id="started in this job"),
        pytest.param(f"{NODE_ENV} SLURM_JOB_ID=", "7", "own", id="there, with SLURM_JOB_ID unset"),
        pytest.param(f"{NODE_ENV} SLURM_JOB_ID=", None, "site", id="elsewhere, with SLURM_JOB_ID unset"),
        pytest.param(SALLOC_ENV, None, "site", id="the shell of salloc"),
        pytest.param(SALLOC_ENV, "7", "own", id="started in that shell"),
        pytest.param("SLURM_JOB_ID=7", None, "own", id="a job named by hand"),
        pytest.param("SLURMD_NODENAME=n1", None, "own", id="a job that has unset SLURM_*"),
        pytest.param(
            f"{NODE_ENV} SLURM_CLUSTER_NAME=own", None, "own", id="job of a personal cluster with a site profile"
        ),
    ],
)
def test_inside_site_job_personal_cluster_is_used_only_if_job_started_it(
    slow_home, monkeypatch, variables, started_in, expected
):
    state_dir, responsive = slow_home
    responsive.set()
    (state_dir / CONTROL_SOCKET).touch()
    with (state_dir / "slurm.conf").open("a") as file:
        file.write(f"\n# Started in job {started_in}.\n" if started_in else "")
    monkeypatch.setattr(discovery, "HOME_TIMEOUT_S", 60)
    monkeypatch.setenv("SLURM_CONF", str(state_dir.parent / "slurm.conf"))
    for assignment in NODE_ENV.split():
        monkeypatch.delenv(assignment.partition("=")[0], raising=False)
    for assignment in variables.split():
        monkeypatch.setenv(*assignment.split("="))
    assert discover_config().cluster_name == expected


@pytest.mark.parametrize("has_personal_cluster", [True, False])
@pytest.mark.parametrize("expected", ["site", "own"])
def test_job_of_system_cluster_keeps_using_it_while_it_is_stopped(
    slow_home, monkeypatch, has_personal_cluster, expected
):
    state_dir, responsive = slow_home
    responsive.set()
    if has_personal_cluster:
        (state_dir / CONTROL_SOCKET).touch()
    monkeypatch.setattr(discovery, "HOME_TIMEOUT_S", 60)
    monkeypatch.setattr(discovery, "SYSTEM_STATE_DIR", str(state_dir.parent))
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    monkeypatch.setenv("SLURM_CLUSTER_NAME", expected)
    assert discover_config().cluster_name == expected


def test_hung_home_directory_does_not_block_site_cluster(slow_home, capsys):
    state_dir, responsive = slow_home
    assert discover_config().cluster_name == "site"
    assert not responsive.is_set()
    assert f"{state_dir} is not responding" in capsys.readouterr().err


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's /proc/net")
def test_slow_home_is_awaited_while_personal_controller_runs(slow_home):
    with socket.socket(socket.AF_UNIX) as control:
        control.bind(str(slow_home[0] / CONTROL_SOCKET))
        assert discover_config().cluster_name == "own"


@pytest.fixture
def site_conf(tmp_path, monkeypatch):
    """Return the active slurm.conf of a site with switches and burst buffers."""
    (conf := tmp_path / "slurm.conf").write_text(
        "ClusterName=site\nSlurmctldHost=ctl\nNodeName=n1\n"
        "TopologyPlugin=topology/tree\nBurstBufferType=burst_buffer/lua\n"
    )
    monkeypatch.delenv("FLURM_CONF", raising=False)
    monkeypatch.setenv("SLURM_CONF", str(conf))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(sys.modules["flurm.config.load"], "SYSTEM_CONFIG_FILES", ())
    monkeypatch.setattr(sys.modules["flurm.config.load"], "SYSTEM_STATE_DIR", str(tmp_path / "flurm"))
    return conf


@pytest.mark.parametrize("name", ["topology.conf", "burst_buffer.conf"])
@pytest.mark.parametrize("source", ["SLURM_CONF", "FLURM_CONF", "flurm.toml"])
def test_clients_do_not_read_daemon_only_files(site_conf, monkeypatch, name, source):
    site_conf.with_name(name).write_text("nonsense\n")
    site_conf.with_name("flurm.toml").write_text('[flurm]\nslurm_conf = "slurm.conf"\n')
    if source != "SLURM_CONF":
        monkeypatch.setenv("FLURM_CONF", str(site_conf.with_name(source) if source == "flurm.toml" else site_conf))
    assert discover_config().cluster_name == "site"
    with pytest.raises(ConfigError, match=name):
        load_drop_in(site_conf, "SlurmctldDebug") if source == "SLURM_CONF" else load(site_conf.with_name("flurm.toml"))


def test_nodes_read_topology_conf_but_not_burst_buffer_conf(site_conf):
    site_conf.with_name("burst_buffer.conf").write_text("nonsense\n")
    site_conf.with_name("topology.conf").write_text("SwitchName=s1 Nodes=n1\n")
    for read in (
        flurmd._make_config_loader(None, {"slurm_conf": str(site_conf)}, None),
        node._make_config_loader(slurmd._build_options([("-N", "n1")]), None),
    ):
        assert [switch.name for switch in read().switches] == ["s1"]

"""Which controller `flurm status`, `flurm squeue` and their kin mean where no file is named."""

import os
import socket
import subprocess
import sys
import threading
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from flurm.cli import backup, flurmd, slurmd
from flurm.cli.common import ask, read_config
from flurm.cli.daemons import node
from flurm.cli.doctor.place import Place
from flurm.config import ConfigError, load, nearby
from flurm.config.drop_in import load_drop_in
from flurm.config.nearby import CONTROL_SOCKET, load_controllers, load_nearest
from flurm.storage.backup import create_from
from tests.application.controllers import running, until
from tests.thorough import thorough_only

HAS = {
    "nothing": (),
    "did not start": ("raft",),
    "stopped": ("raft/hard_state",),
    "runs": ("raft/hard_state", CONTROL_SOCKET),
}


@pytest.fixture
def host_with(tmp_path, monkeypatch):
    """Makes this a host with a site's slurm.conf, and with what the user's and the site's state directories have."""
    conf, loading = tmp_path / "slurm.conf", sys.modules["flurm.config.load"]
    conf.write_text(f"ClusterName=c\nSlurmctldHost=localhost\nStateSaveLocation={tmp_path}/sites\n")
    monkeypatch.delenv("FLURM_CONF", raising=False)
    monkeypatch.setenv("SLURM_CONF", str(conf))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "own"))
    monkeypatch.setattr(loading, "STANDARD_FILES", ())
    monkeypatch.setattr(loading, "MACHINE_STATE", str(tmp_path / "own/flurm"))

    def make(own, sites):
        for whose, how in (("own", own), ("sites", sites)):
            for name in HAS[how]:
                (tmp_path / whose / "flurm" / name).mkdir(parents=True)

    return make


@pytest.mark.parametrize(
    ("own", "sites", "meant"),
    [
        ("nothing", "nothing", "own"),
        ("nothing", "stopped", "sites"),
        ("did not start", "stopped", "sites"),
        ("stopped", "stopped", "own"),
        ("stopped", "runs", "sites"),
        ("runs", "runs", "own"),
    ],
)
def test_a_controller_that_slurmctld_has_started_is_found_by_its_slurm_conf(tmp_path, host_with, own, sites, meant):
    host_with(own, sites)
    assert Path(load_controllers().state_dir) == tmp_path / meant / "flurm"


@pytest.mark.parametrize("own", ["nothing", "did not start"])
@pytest.mark.parametrize("sites", ["stopped", "runs"])
def test_flurm_start_begins_no_empty_cluster_in_the_place_of_a_sites(host_with, own, sites):
    host_with(own, sites)
    with pytest.raises(click.ClickException, match="start it with `slurmctld`"):
        read_config(None, to_start=True)


@pytest.mark.parametrize(("own", "sites"), [("nothing", "nothing"), ("stopped", "stopped"), ("stopped", "runs")])
def test_flurm_start_goes_on_with_a_cluster_of_ones_own_beside_a_sites(tmp_path, host_with, own, sites):
    host_with(own, sites)
    assert Path(read_config(None, to_start=True).state_dir) == tmp_path / "own/flurm"


def test_flurm_start_begins_one_that_is_named_beside_a_sites(tmp_path, host_with):
    host_with("nothing", "stopped")
    (tmp_path / "trial.toml").write_text("[flurm]\n")
    assert read_config(tmp_path / "trial.toml", to_start=True).slurm_conf is None


@thorough_only
@pytest.mark.parametrize(("name", "meant"), [("c", "sites"), ("another", "own")])
@pytest.mark.parametrize("piped", [False, True])
def test_a_sites_backup_is_restored_where_slurmctld_looks_also_on_a_new_disk(tmp_path, host_with, name, meant, piped):
    conf = tmp_path / "slurm.conf"
    conf.write_text(conf.read_text().replace("localhost", f"{socket.gethostname().partition('.')[0]}(127.0.0.1)"))
    (tmp_path / "sites").mkdir()
    with running(tmp_path) as old:
        until(lambda: old.system.env.published.in_charge)
    create_from(Path(old.config.state_dir), tmp_path / "backup", name)
    with subprocess.Popen(["cat", tmp_path / "backup"], stdout=subprocess.PIPE) as cat:
        file = f"/dev/fd/{cat.stdout.fileno()}" if piped else str(tmp_path / "backup")
        done = CliRunner().invoke(backup.restore, [file], catch_exceptions=False)
    assert [each.parts[-3] for each in tmp_path.glob("*/flurm/raft")] == [meant], done.output
    assert (f"{tmp_path}/sites/flurm for `slurmctld`" in done.output) == (meant == "sites")


def test_a_site_whose_controller_is_stopped_is_advised_to_start_slurmctld(host_with):
    host_with("nothing", "stopped")
    with pytest.raises(click.ClickException, match="start one with `slurmctld`"):
        ask(read_config(None), "/api/status")


@pytest.fixture
def migrated(tmp_path, monkeypatch):
    """A site whose flurm.toml says only where the state is, and the file that its controller has left there."""
    (tmp_path / "slurm.conf").write_text("ClusterName=site\nSlurmctldHost=c1\nSlurmctldHost=c2\n")
    (tmp_path / "flurm.toml").write_text(f'[flurm]\nstate_dir = "{tmp_path}/state"\ncontroller_name = "c1"\n')
    (tmp_path / "state").mkdir()
    monkeypatch.setenv("SLURM_CONF", str(tmp_path / "slurm.conf"))
    monkeypatch.setenv("FLURM_CONF", str(tmp_path / "flurm.toml"))
    return tmp_path / "state" / nearby.CLIENT_CONF


@pytest.mark.parametrize(("name", "controllers"), [("site", 2), ("cluster", 0), ("other", 0)])
def test_a_state_that_slurmctld_keeps_where_flurm_toml_says_goes_with_its_slurm_conf(migrated, name, controllers):
    migrated.write_text(f"# for clients\nClusterName={name}\n")
    for named in (None, migrated.parents[1] / "flurm.toml"):
        assert len(read_config(named).controllers) == controllers


def test_flurm_start_does_not_make_a_cluster_of_one_machine_of_such_a_state(migrated):
    migrated.write_text("ClusterName=site\n")
    with pytest.raises(click.ClickException, match="start it with `slurmctld`"):
        read_config(None, to_start=True)


@pytest.mark.parametrize(
    ("line", "is_named", "port"),
    [
        ("http_port = 9091", False, 7000),
        ("http_port = 9091", True, 6817),
        ("slurmctld_port = 7001", False, 7001),
        ('cluster_name = "own"', False, 6817),
        ('controllers = [{ name = "c1", host = "c1" }]', False, 6817),
    ],
)
def test_a_machines_flurm_toml_that_names_no_cluster_leaves_users_with_the_sites(
    tmp_path, monkeypatch, line, is_named, port
):
    own, loading = tmp_path / "flurm.toml", sys.modules["flurm.config.load"]
    own.write_text(f"[flurm]\n{line}\n")
    (tmp_path / "slurm.conf").write_text("ClusterName=site\nSlurmctldHost=localhost\nSlurmctldPort=7000\n")
    monkeypatch.setenv("FLURM_CONF", str(own) if is_named else "")
    monkeypatch.setenv("SLURM_CONF", str(tmp_path / "slurm.conf"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(loading, "STANDARD_FILES", (str(own),))
    monkeypatch.setattr(loading, "MACHINE_STATE", str(tmp_path / "flurm"))
    assert load_nearest().slurmctld_port == Place(None).meant.slurmctld_port == port
    assert (nearby.others_slurm_conf(load_controllers()) is not None) is (port == 7000)


@pytest.fixture
def hanging_home(tmp_path_factory, monkeypatch):
    """The state directory of a user's own cluster beside a site's; its home answers after half a second."""
    folder, loading = tmp_path_factory.mktemp("h"), sys.modules["flurm.config.load"]
    own, answers, access = folder / "flurm", threading.Event(), os.access
    own.mkdir()
    (own / "slurm.conf").write_text("ClusterName=own\nSlurmctldHost=localhost\n")
    (folder / "slurm.conf").write_text(f"ClusterName=site\nSlurmctldHost=localhost\nStateSaveLocation={folder}/site\n")
    monkeypatch.delenv("FLURM_CONF", raising=False)
    monkeypatch.delenv("SLURM_CONF", raising=False)
    monkeypatch.setenv("XDG_STATE_HOME", str(folder))
    monkeypatch.setattr(loading, "STANDARD_FILES", ())
    monkeypatch.setattr(loading, "MACHINE_STATE", str(own))
    monkeypatch.setattr(nearby, "MACHINE_STATE", str(folder / "none"))
    monkeypatch.setattr(nearby, "STANDARD_FILE", str(folder / "slurm.conf"))
    monkeypatch.setattr(nearby, "HOME_PATIENCE_S", 0.01)

    def slow_access(path, mode, **more):
        if str(path).startswith(f"{own}/"):
            answers.wait(0.5)
            answers.set()
        return access(path, mode, **more)

    monkeypatch.setattr(os, "access", slow_access)
    yield own, answers
    answers.set()


@pytest.mark.parametrize(
    ("left", "meant"),
    [("munge.key raft", "site"), ("munge.key raft raft/hard_state", "cluster"), ("munge.key", "cluster")],
    ids=["a start has failed", "a controller has run", "a cluster was joined"],
)
def test_a_start_that_failed_keeps_nobody_from_the_sites_cluster(hanging_home, left, meant):
    own, answers = hanging_home
    answers.set()
    (own / "slurm.conf").unlink()
    for name in left.split():
        (own / name).mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(nearby, "HOME_PATIENCE_S", 60)
        assert load_nearest().cluster_name == meant


IN_SALLOC = "SLURM_JOB_ID=7 SLURM_JOBID=7 SLURM_CLUSTER_NAME=site"
ON_A_NODE = f"{IN_SALLOC} SLURMD_NODENAME=n1"


@pytest.mark.parametrize(
    ("variables", "started_in", "meant"),
    [
        pytest.param(ON_A_NODE, None, "site", id="started elsewhere"),
        pytest.param(ON_A_NODE, "71", "site", id="started in another job"),
        pytest.param(ON_A_NODE, "7", "own", id="started in this job"),
        pytest.param(f"{ON_A_NODE} SLURM_JOB_ID=", "7", "own", id="there, with SLURM_JOB_ID unset"),
        pytest.param(f"{ON_A_NODE} SLURM_JOB_ID=", None, "site", id="elsewhere, with SLURM_JOB_ID unset"),
        pytest.param(IN_SALLOC, None, "site", id="the shell of salloc"),
        pytest.param(IN_SALLOC, "7", "own", id="started in that shell"),
        pytest.param("SLURM_JOB_ID=7", None, "own", id="a job named by hand"),
        pytest.param("SLURMD_NODENAME=n1", None, "own", id="a job that has unset SLURM_*"),
        pytest.param(
            f"{ON_A_NODE} SLURM_CLUSTER_NAME=own", None, "own", id="his own job, whose profile names the site"
        ),
    ],
)
def test_in_a_job_of_another_cluster_a_users_own_is_meant_only_where_the_job_has_started_it(
    hanging_home, monkeypatch, variables, started_in, meant
):
    own, answers = hanging_home
    answers.set()
    (own / CONTROL_SOCKET).touch()
    with (own / "slurm.conf").open("a") as file:
        file.write(f"\n# Started in job {started_in}.\n" if started_in else "")
    monkeypatch.setattr(nearby, "HOME_PATIENCE_S", 60)
    monkeypatch.setenv("SLURM_CONF", str(own.parent / "slurm.conf"))
    for each in ON_A_NODE.split():
        monkeypatch.delenv(each.partition("=")[0], raising=False)
    for each in variables.split():
        monkeypatch.setenv(*each.split("="))
    assert load_nearest().cluster_name == meant


@pytest.mark.parametrize("runs_his_own", [True, False])
@pytest.mark.parametrize("meant", ["site", "own"])
def test_a_job_of_the_machines_cluster_stays_with_it_while_that_is_stopped(
    hanging_home, monkeypatch, runs_his_own, meant
):
    own, answers = hanging_home
    answers.set()
    if runs_his_own:
        (own / CONTROL_SOCKET).touch()
    monkeypatch.setattr(nearby, "HOME_PATIENCE_S", 60)
    monkeypatch.setattr(nearby, "MACHINE_STATE", str(own.parent))
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    monkeypatch.setenv("SLURM_CLUSTER_NAME", meant)
    assert load_nearest().cluster_name == meant


def test_a_home_that_hangs_keeps_nobody_from_the_sites_cluster(hanging_home, capsys):
    own, answers = hanging_home
    assert load_nearest().cluster_name == "site"
    assert not answers.is_set()
    assert f"{own} is not responding" in capsys.readouterr().err


@pytest.mark.skipif(sys.platform != "linux", reason="Linux lists its sockets in a file")
def test_a_slow_home_is_waited_for_while_the_users_own_controller_runs(hanging_home):
    with socket.socket(socket.AF_UNIX) as control:
        control.bind(str(hanging_home[0] / CONTROL_SOCKET))
        assert load_nearest().cluster_name == "own"


@pytest.fixture
def site(tmp_path, monkeypatch):
    """The slurm.conf of a site with switches and burst buffers, which commands go by."""
    (conf := tmp_path / "slurm.conf").write_text(
        "ClusterName=site\nSlurmctldHost=ctl\nNodeName=n1\n"
        "TopologyPlugin=topology/tree\nBurstBufferType=burst_buffer/lua\n"
    )
    monkeypatch.delenv("FLURM_CONF", raising=False)
    monkeypatch.setenv("SLURM_CONF", str(conf))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(sys.modules["flurm.config.load"], "STANDARD_FILES", ())
    monkeypatch.setattr(sys.modules["flurm.config.load"], "MACHINE_STATE", str(tmp_path / "flurm"))
    return conf


@pytest.mark.parametrize("name", ["topology.conf", "burst_buffer.conf"])
@pytest.mark.parametrize("way", ["SLURM_CONF", "FLURM_CONF", "flurm.toml"])
def test_commands_do_not_read_the_files_of_daemons(site, monkeypatch, name, way):
    site.with_name(name).write_text("nonsense\n")
    site.with_name("flurm.toml").write_text('[flurm]\nslurm_conf = "slurm.conf"\n')
    if way != "SLURM_CONF":
        monkeypatch.setenv("FLURM_CONF", str(site.with_name(way) if way == "flurm.toml" else site))
    assert load_nearest().cluster_name == "site"
    with pytest.raises(ConfigError, match=name):
        load_drop_in(site, "SlurmctldDebug") if way == "SLURM_CONF" else load(site.with_name("flurm.toml"))


def test_nodes_read_where_they_are_and_nothing_of_burst_buffers(site):
    site.with_name("burst_buffer.conf").write_text("nonsense\n")
    site.with_name("topology.conf").write_text("SwitchName=s1 Nodes=n1\n")
    for read in (
        flurmd._reader(None, {"slurm_conf": str(site)}, None),
        node._reader(slurmd._options([("-N", "n1")]), None),
    ):
        assert [each.name for each in read().switches] == ["s1"]

"""Tests of the files that the controller serves in configless mode."""

import pytest

from flurm.cli.daemons import configless
from flurm.cli.daemons.daemon import DaemonError
from flurm.config import load, load_configless_files
from protocol.messages.config import ConfigFile, ConfigResponse
from protocol.versions import Version

CONF = """\
ClusterName=c
SlurmctldHost=localhost
SlurmctldParameters={parameters}
Prolog=prolog.sh
Epilog=/usr/sbin/epilog.sh
SlurmdSpoolDir=/var/spool/d.%n
Include nodes.conf
Include {elsewhere}
PartitionName=p Nodes=ALL
"""


def load_site_config(tmp_path, parameters="enable_configless"):
    external = tmp_path / "elsewhere.conf"
    external.write_text("KillWait=7\n")
    directory = tmp_path / "slurm"
    directory.mkdir()
    (directory / "slurm.conf").write_text(CONF.format(parameters=parameters, elsewhere=external))
    (directory / "nodes.conf").write_text("NodeName=n[1-2]\n")
    (directory / "cgroup.conf").write_text("CgroupPlugin=disabled\n")
    (directory / "prolog.sh").write_text("#!/bin/sh\n")
    (tmp_path / "flurm.toml").write_text(f'[flurm]\nslurm_conf = "{directory}/slurm.conf"\n')
    return load(tmp_path / "flurm.toml")


def node_files(files, version):
    """Return the files served to a node daemon of `version`, by name."""
    return {file.name: file for file in files.for_version(version, for_client=False)}


def test_nothing_is_served_without_enable_configless(tmp_path):
    assert load_configless_files(load_site_config(tmp_path, "idle_on_node_suspend")) is None


def test_slurm_conf_is_served_verbatim_with_companion_files(tmp_path):
    config = load_site_config(tmp_path, "max_dbd_msg_action=exit,Enable_Configless")
    files = load_configless_files(config)
    served = node_files(files, Version.V22_05)
    assert next(iter(served)) == "slurm.conf"
    assert served["slurm.conf"].text == (tmp_path / "slurm" / "slurm.conf").read_text()
    assert served["cgroup.conf"].text == "CgroupPlugin=disabled\n"
    assert served["gres.conf"].text is None, "the file must be listed so that stale copies are deleted"
    assert files.spool_dir == "/var/spool/d.%n"


def test_include_is_served_only_if_given_by_bare_name(tmp_path):
    served = node_files(load_configless_files(load_site_config(tmp_path)), Version.V22_05)
    assert served["nodes.conf"].text == "NodeName=n[1-2]\n"
    assert "elsewhere.conf" not in served


def test_prolog_with_bare_name_is_served_to_releases_that_support_it(tmp_path):
    files = load_configless_files(load_site_config(tmp_path))
    assert node_files(files, Version.V23_11)["prolog.sh"].executable
    assert not {"prolog.sh", "epilog.sh"} & set(node_files(files, Version.V22_05))
    assert "epilog.sh" not in node_files(files, Version.V23_11)


def test_served_file_names_match_slurmctld_of_each_release(tmp_path):
    files = load_configless_files(load_site_config(tmp_path))
    site_files = {"nodes.conf", "prolog.sh"}
    assert set(node_files(files, Version.V22_05)) - site_files == {
        "slurm.conf", "acct_gather.conf", "cgroup.conf", "cli_filter.lua", "ext_sensors.conf", "gres.conf",
        "helpers.conf", "job_container.conf", "knl_cray.conf", "mpi.conf", "oci.conf", "plugstack.conf",
        "topology.conf",
    }  # fmt: skip
    assert set(node_files(files, Version.V26_05)) - site_files == {
        "slurm.conf", "acct_gather.conf", "cgroup.conf", "cli_filter.lua", "gres.conf", "helpers.conf",
        "job_container.conf", "mpi.conf", "namespace.yaml", "oci.conf", "plugstack.conf", "scrun.lua",
        "topology.conf", "topology.yaml",
    }  # fmt: skip


def test_served_content_is_fixed_at_load_time(tmp_path):
    files = load_configless_files(load_site_config(tmp_path))
    (tmp_path / "slurm" / "cgroup.conf").write_text("CgroupPlugin=cgroup/v2\n")
    assert node_files(files, Version.V24_11)["cgroup.conf"].text == "CgroupPlugin=disabled\n"


def test_generated_slurm_conf_is_served_if_site_has_none(tmp_path):
    (tmp_path / "flurm.toml").write_text('[flurm]\ncluster_name = "c"\n[flurm.slurm]\nProlog = "/etc/prolog"\n')
    files = load_configless_files(load(tmp_path / "flurm.toml"))
    for_client = files.for_version(Version.V22_05, for_client=True)[0].text
    for_slurmd = files.for_version(Version.V22_05, for_client=False)[0].text
    assert "ClusterName=c\n" in for_client and "ClusterName=c\n" in for_slurmd
    assert "Prolog=/etc/prolog" in for_slurmd and "Prolog" not in for_client


@pytest.mark.parametrize(
    ("version", "companions"),
    [
        (Version.V22_05, ["cli_filter.lua", "plugstack.conf", "topology.conf"]),
        (Version.V24_11, ["cli_filter.lua", "plugstack.conf", "topology.conf", "oci.conf", "scrun.lua"]),
    ],
)
def test_clients_and_sackd_get_only_client_files(tmp_path, version, companions):
    files = load_configless_files(load_site_config(tmp_path))
    served = [file.name for file in files.for_version(version, for_client=True)]
    assert served == ["slurm.conf", "nodes.conf", *companions]


def test_includes_of_client_files_are_served_to_clients(tmp_path):
    config = load_site_config(tmp_path)
    (tmp_path / "slurm" / "plugstack.conf").write_text("include spank.conf\n")
    (tmp_path / "slurm" / "spank.conf").write_text("optional x.so\n")
    served = {file.name for file in load_configless_files(config).for_version(Version.V24_11, for_client=True)}
    assert "spank.conf" in served


@pytest.mark.parametrize(
    ("server", "address"),
    [
        ("ctl", ("ctl", 6817)),
        ("ctl:6820", ("ctl", 6820)),
        ("my-ctl:6820-6830", ("my-ctl", 6820)),
        ("ctl(10.0.0.2):6820-6830", ("10.0.0.2", 6820)),
        ("ctl(fd00::2)", ("fd00::2", 6817)),
        ("ctl(fd00::2):6820", ("fd00::2", 6820)),
        ("fd00::2", ("fd00::2", 6817)),
        ("[fd00::2]", ("fd00::2", 6817)),
        ("[fd00::2]:6820-6830", ("fd00::2", 6820)),
    ],
)
def test_conf_server_names_the_address_to_ask(tmp_path, monkeypatch, server, address):
    asked, files = [], ConfigResponse(config_files=[ConfigFile(exists=True, file_name="slurm.conf")])
    monkeypatch.setattr(configless, "_request_files", lambda address, key: asked.append(address) or files)
    configless.fetch_config_files(server, tmp_path)
    assert asked == [address]


@pytest.mark.parametrize("ports", ["x", "6820-", "-6830", "6830-6820", "0", "65536", "6820-70000", "1-2-3"])
def test_conf_server_with_invalid_ports_is_refused(tmp_path, ports):
    with pytest.raises(DaemonError, match=f"after --conf-server, found 'ctl:{ports}'"):
        configless.fetch_config_files(f"ctl:{ports}", tmp_path)

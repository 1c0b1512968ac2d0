"""Command line handling of FLURM's slurmctld and slurmd before they start."""

import re

import pytest

from flurm.cli import slurmctld, slurmd
from flurm.cli.daemons import node
from flurm.cli.daemons import options as slurm_options
from flurm.cli.main import main as flurm

GOOD_CONF = """
ClusterName=c
SlurmctldHost={host}(127.0.0.1)
StateSaveLocation={tmp}/state
SlurmctldLogFile={tmp}/ctld.log
SlurmctldPidFile={tmp}/ctld.pid
NodeName=n1 NodeHostname=elsewhere CPUs=1
PartitionName=p Nodes=n1
"""


@pytest.fixture
def write_conf(tmp_path, monkeypatch):
    """Point SLURM_CONF at a temporary file and provide a function that writes it."""
    path = tmp_path / "slurm.conf"
    monkeypatch.setenv("SLURM_CONF", str(path))
    monkeypatch.delenv("FLURM_CONF", raising=False)

    def write(text, host="elsewhere"):
        path.write_text(text.format(tmp=tmp_path, host=host))
        return path

    return write


@pytest.mark.parametrize("daemon", ["slurmctld", "slurmd"])
def test_version_line_has_slurm_format(capsys, daemon):
    assert flurm([daemon, "-V"]) == 0
    assert re.fullmatch(r"slurm \d+\.\d+\.\d+\S*\n", capsys.readouterr().out)


@pytest.mark.parametrize("module", [slurmctld, slurmd])
def test_usage_is_printed_to_stderr_as_in_slurm(capsys, module):
    assert module.main(["-h"]) == 0
    captured = capsys.readouterr()
    assert captured.out == ""
    program = module.__name__.rpartition(".")[2]
    assert captured.err.startswith(f"Usage: {program} ")


@pytest.mark.parametrize("module", [slurmctld, slurmd])
@pytest.mark.parametrize("argv", [["-x"], ["-n", "high"], ["-f"], ["surplus"]])
def test_invalid_arguments_print_usage_and_exit_1(capsys, module, argv):
    assert module.main(argv) == 1
    assert "Usage:" in capsys.readouterr().err


@pytest.mark.parametrize("module", [slurmctld, slurmd])
def test_the_usage_lists_every_option_and_no_other(module):
    listed = re.findall(r"^  (-\w(?:, -\w)*)(?:, --help|, --version)?( [A-Z]+)?  ", module.USAGE, re.M)
    letters = {f"{flag[1]}{':' if value else ''}" for flags, value in listed for flag in flags.split(", ")}
    assert letters == set(re.findall(r"\w:?", module.SHORT_OPTIONS))


def test_slurmd_conf_option_requires_dynamic_node(capsys):
    assert slurmd.main(["--conf", "Weight=2"]) == 1
    assert "needs -Z" in capsys.readouterr().err


def test_slurmd_prints_this_machine_as_a_line_of_slurm_conf(capsys):
    assert slurmd.main(["-C"]) == 0
    line, uptime = capsys.readouterr().out.splitlines()
    assert re.fullmatch(
        r"NodeName=\S+ CPUs=\d+ Boards=1 SocketsPerBoard=\d+ CoresPerSocket=\d+ ThreadsPerCore=\d+ RealMemory=\d+", line
    )
    assert re.fullmatch(r"UpTime=\d+-\d\d:\d\d:\d\d", uptime)


def test_every_config_error_is_reported_with_line_number(capsys, write_conf):
    path = write_conf("ClusterName=c\nNope=1\nSlurmctldPort=much\n")
    assert slurmctld.main(["-D"]) == 1
    stderr = capsys.readouterr().err
    assert f"slurmctld: error: {path}:2" in stderr
    assert f"slurmctld: fatal: {path}:3" in stderr


def test_slurmctld_on_unlisted_host_exits_without_creating_files(capsys, write_conf, tmp_path):
    write_conf(GOOD_CONF)
    assert slurmctld.main(["-D"]) == 1
    assert "SlurmctldHost names elsewhere" in capsys.readouterr().err
    assert [entry.name for entry in tmp_path.iterdir()] == ["slurm.conf"]


def test_slurmd_reports_undetermined_or_unknown_node_name(capsys, write_conf):
    write_conf(GOOD_CONF)
    assert slurmd.main(["-D"]) == 1
    assert "with -N" in capsys.readouterr().err
    assert slurmd.main(["-D", "-N", "n9"]) == 1
    assert "no such node" in capsys.readouterr().err


def test_missing_config_file_is_awaited_then_reported(capsys, write_conf, monkeypatch, tmp_path):
    monkeypatch.setattr(slurm_options, "CONFIG_TIMEOUT_S", 0.0)
    assert slurmctld.main(["-D", "-f", str(tmp_path / "nowhere")]) == 1
    stderr = capsys.readouterr().err
    assert "waiting for it" in stderr
    assert f"fatal: {tmp_path}/nowhere: there is no such file" in stderr


def test_slurmd_accepts_the_long_version_option(capsys):
    assert slurmd.main(["--version"]) == 0
    assert capsys.readouterr().out.startswith("slurm ")


@pytest.mark.parametrize("option", ["-F", "-DFgpu", "--ca-cert-file=ca.pem"])
def test_slurmd_rejects_unsupported_options_with_a_reason(capsys, option):
    assert slurmd.main(["-C", option]) == 1
    assert "is not supported" in capsys.readouterr().err


@pytest.mark.parametrize(
    "option", ["-c", "-M", "-dx", "--authinfo=ttl=9", "--parameters=config_overrides,l3cache_as_socket"]
)
def test_slurmd_warns_about_ignored_options(capsys, option):
    assert slurmd.main(["-C", option]) == 0
    assert capsys.readouterr().err.count("is ignored: ") == 1


def test_slurmd_parameters_are_added_to_those_of_slurm_conf(write_conf):
    write_conf(GOOD_CONF + "SlurmdParameters=config_overrides\n")
    options = slurmd._build_options([("-N", "n1"), ("--parameters", "Shutdown_On_Reboot")])
    config = node._make_config_loader(options, None)()
    assert config.config_overrides and config.shutdown_on_reboot

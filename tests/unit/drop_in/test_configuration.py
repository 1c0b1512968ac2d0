"""The configuration of a FLURM daemon that is started as slurmctld or slurmd."""

import socket
from pathlib import Path

import pytest

from flurm.cli.daemons.daemon import DaemonError
from flurm.cli.daemons.node import resolve_node_name
from flurm.config import Config, addresses
from flurm.config.debug_levels import from_slurm_level
from flurm.config.drop_in import is_controller_host, load_drop_in, log_path, pid_path, slurm_conf_path
from flurm.config.effective_values import format_updated_debug_flags
from flurm.config.machine import detect_machine

HOST = detect_machine().hostname


@pytest.fixture
def load(tmp_path, monkeypatch):
    monkeypatch.delenv("FLURM_CONF", raising=False)

    def write_and_load(text, **options):
        path = tmp_path / "slurm.conf"
        path.write_text(f"ClusterName=c\n{text}\n")
        return load_drop_in(path, options.pop("level_key", "SlurmctldDebug"), **options)

    return write_and_load


def test_conf_path_comes_from_option_then_environment_then_default(monkeypatch):
    monkeypatch.setenv("SLURM_CONF", "/site/slurm.conf")
    assert slurm_conf_path("/mine.conf") == Path("/mine.conf")
    assert slurm_conf_path(None) == Path("/site/slurm.conf")
    monkeypatch.delenv("SLURM_CONF")
    assert slurm_conf_path(None) == Path("/etc/slurm/slurm.conf")


@pytest.mark.keys("SlurmctldDebug", "SlurmdDebug")
@pytest.mark.parametrize("key", ["SlurmctldDebug", "SlurmdDebug"])
def test_log_level_comes_from_slurm_conf_and_rises_with_each_v(load, key):
    conf = f"SlurmctldHost={HOST}\n{key}=error"
    assert load(conf, level_key=key).log_level == "error"
    assert load(conf, level_key=key, verbosity=3).log_level == "debug"
    assert load(f"SlurmctldHost={HOST}").log_level == "info"
    assert load(f"SlurmctldHost={HOST}", verbosity=-1).log_level == "error"


def test_debug_levels_accept_names_and_numbers():
    texts = [{"SlurmctldDebug": text} for text in ("quiet", "DEBUG2", "4")]
    assert [Config(slurm=settings).slurmctld_debug for settings in (*texts, {})] == [0, 6, 4, None]
    assert [from_slurm_level(number) for number in (-1, 1, 2, 3, 4, 5, 9)] == [
        "critical", "critical", "error", "info", "info", "debug", "debug",
    ]  # fmt: skip


@pytest.mark.keys("CommunicationParameters.NoInAddrAny", "CommunicationParameters.NoCtldInAddrAny", "SlurmctldHost")
@pytest.mark.parametrize("parameter", ["NoInAddrAny", "NoCtldInAddrAny"])
def test_controller_binds_all_addresses_unless_configured(load, parameter):
    assert load(f"SlurmctldHost={HOST}").slurmctld_host == "0.0.0.0"
    assert load(f"SlurmctldHost={HOST}(127.0.0.1)").slurmctld_host == "127.0.0.1"
    conf = f"SlurmctldHost={HOST}(10.0.0.1)\nCommunicationParameters={parameter}"
    assert load(conf).slurmctld_host == "10.0.0.1"


@pytest.mark.keys("CommunicationParameters.EnableIPv6")
def test_wildcard_address_includes_ipv6_if_enabled_and_available(load, tmp_path, monkeypatch):
    conf = f"SlurmctldHost={HOST}\nCommunicationParameters=EnableIPv6"
    assert load(conf).slurmctld_host == "::"
    monkeypatch.setattr(addresses, "_IPV6_INTERFACES", tmp_path / "none")
    assert load(conf).slurmctld_host == "0.0.0.0"
    assert load(f"SlurmctldHost={HOST}(::1)\nCommunicationParameters=EnableIPv6").slurmctld_host == "::1"


def test_http_is_disabled_without_flurm_toml(load, tmp_path, monkeypatch):
    assert load(f"SlurmctldHost={HOST}").http_port == 0
    toml_path = tmp_path / "flurm.toml"
    toml_path.write_text("[flurm]\nhttp_port = 9999\n")
    monkeypatch.setenv("FLURM_CONF", str(toml_path))
    assert load(f"SlurmctldHost={HOST}").http_port == 9999


@pytest.mark.keys("SlurmctldPidFile", "SlurmdPidFile", "SlurmctldLogFile", "SlurmdLogFile")
def test_pid_and_log_paths_expand_node_and_host(load):
    config = load(f"SlurmctldHost={HOST}\nSlurmdPidFile=/run/s.%n.pid\nSlurmdLogFile=/log/%h.%n")
    assert pid_path(config, "SlurmdPidFile", "n1", "h") == Path("/run/s.n1.pid")
    assert log_path(config, "SlurmdLogFile", "n1", "h") == Path("/log/h.n1")
    assert pid_path(config, "SlurmctldPidFile", "c", "c") == Path("/run/slurmctld.pid")
    assert log_path(config, "SlurmctldLogFile", "c", "c") is None


def test_node_name_is_derived_from_unique_hostname(load):
    config = load(f"SlurmctldHost={HOST}\nNodeName=n1 NodeHostname=a\nNodeName=n[2-3] NodeHostname=b")
    assert resolve_node_name(config, "a", None) == "n1"
    assert resolve_node_name(config, "b", "n3") == "n3"
    assert resolve_node_name(config, "new", None, is_dynamic=True) == "new"
    with pytest.raises(DaemonError, match="n2, n3"):
        resolve_node_name(config, "b", None)


@pytest.mark.parametrize("first", range(5))
def test_node_name_falls_back_to_aliases_then_localhost(load, monkeypatch, first):
    monkeypatch.setattr(socket, "gethostname", lambda: "a.example")
    monkeypatch.setattr(socket, "gethostbyname_ex", lambda _: ("known.example", ["alias"], []))
    names = ["a", "a.example", "known.example", "alias", "localhost"][first:]
    config = load("\n".join([f"SlurmctldHost={HOST}", *(f"NodeName={name}" for name in reversed(names))]))
    assert resolve_node_name(config, "a", None) == names[0]


@pytest.mark.parametrize(
    ("lines", "name"),
    [
        ("SlurmctldHost=localhost", "localhost"),
        ("SlurmctldHost=localhost(127.0.0.1)", "localhost"),
        ("ControlMachine=localhost", "localhost"),
        (f"SlurmctldHost=localhost\nSlurmctldHost={HOST}", HOST),
    ],
)
def test_localhost_matches_controller_unless_hostname_is_listed(load, lines, name):
    config = load(lines)
    assert (is_controller_host(config), config.member_name) == (True, name)


def test_debug_flags_are_added_and_removed_individually(load):
    config = load(f"SlurmctldHost={HOST}\nDebugFlags=Backfill,Steps")
    assert format_updated_debug_flags(config, 1 << 6, 0) == "Steps,Gres,Backfill"
    assert format_updated_debug_flags(config, 0, 1 << 12) == "Steps"

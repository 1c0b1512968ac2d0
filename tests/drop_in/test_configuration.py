"""The configuration of a daemon that was started as Slurm's."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from flurm.cli.daemons.daemon import DaemonError
from flurm.cli.daemons.node import node_name_of
from flurm.config import Config, addresses
from flurm.config.debug_levels import nearest_level
from flurm.config.drop_in import is_controller_here, load_drop_in, log_path, pid_path, slurm_conf_path
from flurm.config.machine import this_machine
from flurm.config.texts import with_debug_flags

HOST = this_machine().hostname


@pytest.fixture
def load(tmp_path, monkeypatch):
    monkeypatch.delenv("FLURM_CONF", raising=False)

    def written(text, **options):
        path = tmp_path / "slurm.conf"
        path.write_text(f"ClusterName=c\n{text}\n")
        return load_drop_in(path, options.pop("level_key", "SlurmctldDebug"), **options)

    return written


def test_the_file_is_the_one_named_else_slurm_confs_else_the_usual(monkeypatch):
    monkeypatch.setenv("SLURM_CONF", "/site/slurm.conf")
    assert slurm_conf_path("/mine.conf") == Path("/mine.conf")
    assert slurm_conf_path(None) == Path("/site/slurm.conf")
    monkeypatch.delenv("SLURM_CONF")
    assert slurm_conf_path(None) == Path("/etc/slurm/slurm.conf")


@pytest.mark.keys("SlurmctldDebug", "SlurmdDebug")
@pytest.mark.parametrize("key", ["SlurmctldDebug", "SlurmdDebug"])
def test_the_log_level_is_slurms_and_each_v_is_a_step_above_it(load, key):
    conf = f"SlurmctldHost={HOST}\n{key}=error"
    assert load(conf, level_key=key).log_level == "error"
    assert load(conf, level_key=key, louder=3).log_level == "debug"
    assert load(f"SlurmctldHost={HOST}").log_level == "info"
    assert load(f"SlurmctldHost={HOST}", louder=-1).log_level == "error"


def test_levels_are_read_as_words_and_numbers():
    texts = [{"SlurmctldDebug": text} for text in ("quiet", "DEBUG2", "4")]
    assert [Config(slurm=each).slurmctld_debug for each in (*texts, {})] == [0, 6, 4, None]
    assert [nearest_level(number) for number in (-1, 1, 2, 3, 4, 5, 9)] == [
        "critical", "critical", "error", "info", "info", "debug", "debug",
    ]  # fmt: skip


@pytest.mark.keys("CommunicationParameters.NoInAddrAny", "CommunicationParameters.NoCtldInAddrAny", "SlurmctldHost")
@pytest.mark.parametrize("word", ["NoInAddrAny", "NoCtldInAddrAny"])
def test_a_controller_listens_everywhere_unless_the_file_says_where(load, word):
    assert load(f"SlurmctldHost={HOST}").slurmctld_host == "0.0.0.0"
    assert load(f"SlurmctldHost={HOST}(127.0.0.1)").slurmctld_host == "127.0.0.1"
    only = f"SlurmctldHost={HOST}(10.0.0.1)\nCommunicationParameters={word}"
    assert load(only).slurmctld_host == "10.0.0.1"


@pytest.mark.keys("CommunicationParameters.EnableIPv6")
def test_everywhere_is_ipv6_too_where_the_site_and_the_machine_have_it(load, tmp_path, monkeypatch):
    both = f"SlurmctldHost={HOST}\nCommunicationParameters=EnableIPv6"
    assert load(both).slurmctld_host == "::"
    monkeypatch.setattr(addresses, "_IPV6_INTERFACES", tmp_path / "none")
    assert load(both).slurmctld_host == "0.0.0.0"
    assert load(f"SlurmctldHost={HOST}(::1)\nCommunicationParameters=EnableIPv6").slurmctld_host == "::1"


def test_there_is_no_http_unless_a_flurm_toml_is_there(load, tmp_path, monkeypatch):
    assert load(f"SlurmctldHost={HOST}").http_port == 0
    own = tmp_path / "flurm.toml"
    own.write_text("[flurm]\nhttp_port = 9999\n")
    monkeypatch.setenv("FLURM_CONF", str(own))
    assert load(f"SlurmctldHost={HOST}").http_port == 9999


@pytest.mark.keys("SlurmctldPidFile", "SlurmdPidFile", "SlurmctldLogFile", "SlurmdLogFile")
def test_pid_and_log_files_know_node_and_host(load):
    config = load(f"SlurmctldHost={HOST}\nSlurmdPidFile=/run/s.%n.pid\nSlurmdLogFile=/log/%h.%n")
    assert pid_path(config, "SlurmdPidFile", "n1", "h") == Path("/run/s.n1.pid")
    assert log_path(config, "SlurmdLogFile", "n1", "h") == Path("/log/h.n1")
    assert pid_path(config, "SlurmctldPidFile", "c", "c") == Path("/run/slurmctld.pid")
    assert log_path(config, "SlurmctldLogFile", "c", "c") is None


def test_a_host_is_the_one_node_that_has_its_name(load):
    config = load(f"SlurmctldHost={HOST}\nNodeName=n1 NodeHostname=a\nNodeName=n[2-3] NodeHostname=b")
    assert node_name_of(config, "a", None) == "n1"
    assert node_name_of(config, "b", "n3") == "n3"
    assert node_name_of(config, "new", None, joins=True) == "new"
    with pytest.raises(DaemonError, match="n2, n3"):
        node_name_of(config, "b", None)


@pytest.mark.parametrize("first", range(5))
def test_a_host_goes_by_its_other_names_too_and_at_last_by_localhost(load, monkeypatch, first):
    monkeypatch.setattr(socket, "gethostname", lambda: "a.example")
    monkeypatch.setattr(socket, "gethostbyname_ex", lambda _: ("known.example", ["alias"], []))
    names = ["a", "a.example", "known.example", "alias", "localhost"][first:]
    config = load("\n".join([f"SlurmctldHost={HOST}", *(f"NodeName={each}" for each in reversed(names))]))
    assert node_name_of(config, "a", None) == names[0]


@pytest.mark.parametrize(
    ("lines", "name"),
    [
        ("SlurmctldHost=localhost", "localhost"),
        ("SlurmctldHost=localhost(127.0.0.1)", "localhost"),
        ("ControlMachine=localhost", "localhost"),
        (f"SlurmctldHost=localhost\nSlurmctldHost={HOST}", HOST),
    ],
)
def test_localhost_is_this_controller_where_no_other_is(load, lines, name):
    config = load(lines)
    assert (is_controller_here(config), config.member_name) == (True, name)


def test_debug_flags_are_set_and_taken_away_one_by_one(load):
    config = load(f"SlurmctldHost={HOST}\nDebugFlags=Backfill,Steps")
    assert with_debug_flags(config, 1 << 6, 0) == "Steps,Gres,Backfill"
    assert with_debug_flags(config, 0, 1 << 12) == "Steps"

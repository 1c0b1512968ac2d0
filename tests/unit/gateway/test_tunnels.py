"""The parts of tunnels that need no cluster."""

import shutil
import subprocess
from types import SimpleNamespace

import pytest

from flurm.client.errors import CommandError
from flurm.client.tunnels import openssh, websocket
from flurm.net.gateway_client import GatewayClient
from flurm.node.tunnels.idle import IdleTimer
from protocol import tunnels

KEY = f"ssh-ed25519 {'A' * 68}"


@pytest.fixture
def directory(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "it's 100% odd"))
    openssh.load_public_key()
    return tmp_path / "it's 100% odd/flurm/ssh"


def test_light_cpu_use_does_not_restart_the_idle_timeout():
    timer = IdleTimer(60, now_s=0)
    assert [timer.record({7: 10 * now_s}, now_s) for now_s in (30, 60)] == [False, True]


def test_new_process_counts_although_a_busier_one_has_ended():
    timer = IdleTimer(60, now_s=0)
    timer.record({7: 900_000}, 30)
    assert [timer.record({8: 5000}, now_s) for now_s in (60, 90, 120)] == [False, False, True]


def test_time_of_a_suspension_is_not_idle():
    timer = IdleTimer(60, now_s=0)
    assert [timer.record({}, now_s) for now_s in (7200, 7230, 7260)] == [False, False, True]


def test_gateway_socket_of_another_host_is_explained(tmp_path):
    with pytest.raises(CommandError, match="only on the controller's host"):
        websocket.probe(GatewayClient([str(tmp_path / "gateway.sock")], None), 1, "80")


def test_only_the_script_of_flurm_dev_has_an_idle_timeout():
    assert tunnels.parse_dev_script(tunnels.dev_script(90).encode()) == 90
    assert tunnels.parse_dev_script(b"#!/bin/sh\necho\n# flurm dev: idle_s=1\n") is None


def test_key_is_private_and_kept(directory):
    assert tunnels.PUBLIC_KEY.fullmatch(key := openssh.load_public_key())
    assert openssh.load_public_key() == key
    assert (directory / "id_ed25519").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("content", [b"", b"\xff\xfe", b"-----BEGIN OPENSSH PRIVATE KEY-----\nAAAA\n"])
def test_damaged_key_is_reported_and_not_replaced(directory, content):
    (directory / "id_ed25519").write_bytes(content)
    with pytest.raises(CommandError, match="delete it"):
        openssh.load_public_key()
    assert (directory / "id_ed25519").read_bytes() == content


def test_known_hosts_keeps_the_latest_keys(directory):
    for job in (*range(openssh.MAX_KNOWN_HOSTS + 1), 1):
        openssh.record_host_key(f"{job}.flurm", KEY)
    lines = (directory / "known_hosts").read_text().splitlines()
    assert lines == [f"{job + 1}.flurm {KEY}" for job in range(openssh.MAX_KNOWN_HOSTS)]


def test_host_key_cannot_add_a_line(directory):
    with pytest.raises(CommandError, match="no valid host key"):
        openssh.record_host_key("1.flurm", f"{KEY}\n* {KEY}")


@pytest.mark.skipif(not shutil.which("ssh"), reason="needs ssh")
def test_ssh_reads_the_settings_for_an_odd_directory(directory):
    options = openssh.client_options(SimpleNamespace(session=None, uid=0))
    (config := directory / "config").write_text("".join(f"{name} {value}\n" for name, value in options.items()))
    shown = subprocess.run(["ssh", "-G", "-F", config, "1.flurm"], capture_output=True, text=True, check=True).stdout
    assert f"userknownhostsfile {directory}/known_hosts\n" in shown

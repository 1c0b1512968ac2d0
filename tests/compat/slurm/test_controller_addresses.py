"""Clients reach the controller on any port of a range, over IPv6, and after trying a standby."""

import time
from pathlib import Path

import pytest

from flurm.bridge.replies import STANDBY
from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import wait_for_file_text, wait_for_job_state
from tests.support.slurm.sandbox import MUNGE_KEY, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm
RELEASES = ["22.05", pytest.param("24.11", marks=pytest.mark.trixie)]


def wait_for_controller(sandbox: Sandbox, foreign: bool) -> None:
    deadline = time.monotonic() + 20
    while " is UP" not in sandbox.run("scontrol ping", foreign=foreign).stdout:
        assert time.monotonic() < deadline, sandbox.read("/mnt/cluster/flurm.out.log")[-2000:]
        time.sleep(0.1)


@thorough_only
@pytest.mark.parametrize("release", RELEASES)
def test_controller_serves_every_port_in_range(release: str) -> None:
    if reason := skip_reason(release):
        pytest.skip(reason)
    foreign = release != "22.05"
    with Sandbox(chroots.directory() if foreign else None) as sandbox:
        start_flurm(sandbox, slurm_conf(extra_lines=("SlurmctldPort=6817-6820",)), nodes=())
        wait_for_controller(sandbox, foreign)
        config = sandbox.run("scontrol show config", foreign=foreign).stdout
        assert "SlurmctldPort           = 6817-6820\n" in config
        pings = sandbox.run("for n in $(seq 12); do scontrol ping; done", foreign=foreign).stdout
        assert pings.count(" is UP") == 12
        listening = sandbox.run("ss -Hltn").stdout
        assert [port for port in range(6810, 6830) if f":{port} " in listening] == [6817, 6818, 6819, 6820]


@thorough_only
@pytest.mark.parametrize("release", RELEASES)
def test_clients_and_nodes_find_the_controller_over_ipv6(release: str) -> None:
    if reason := skip_reason(release):
        pytest.skip(reason)
    foreign = release != "22.05"
    extra_lines = ("SlurmctldHost=ctl(::1)", "CommunicationParameters=EnableIPv6")
    conf = slurm_conf(extra_lines=extra_lines).replace("NodeAddr=127.0.0.1", "NodeAddr=::1")
    with Sandbox(chroots.directory() if foreign else None) as sandbox:
        start_flurm(sandbox, conf, nodes=("n1",))
        wait_for_controller(sandbox, foreign)
        assert "SlurmctldHost[0]        = ctl(::1)\n" in sandbox.run("scontrol show config", foreign=foreign).stdout
        submission = sandbox.run("sbatch --parsable -w n1 --wrap 'id -un'", "alice", foreign=foreign)
        assert submission.exit == 0, submission.stderr
        wait_for_job_state(sandbox, int(submission.stdout), "COMPLETED")
        assert "::1" in sandbox.run("ss -Hltn 'sport = :6817'").stdout


@thorough_only
@pytest.mark.parametrize("release", RELEASES)
def test_clients_fail_over_immediately_from_standby_controller(release: str) -> None:
    """With a different standby error code, 22.05 clients would sleep for a minute."""
    if reason := skip_reason(release):
        pytest.skip(reason)
    foreign = release != "22.05"
    with Sandbox(chroots.directory() if foreign else None) as sandbox:
        start_flurm(sandbox, slurm_conf(), nodes=())
        wait_for_controller(sandbox, foreign)
        both = "SlurmctldHost=first(127.0.0.2)\nSlurmctldHost=ctl"
        sandbox.write("/etc/slurm/both.conf", slurm_conf().replace("SlurmctldHost=ctl", both))
        command = [str(PROGRAMS / "python"), "-m", "tests.support.slurm.standby", MUNGE_KEY, "127.0.0.2", str(STANDBY)]
        sandbox.spawn(command, "/mnt/cluster/first.log", env={"PYTHONPATH": str(Path(__file__).parents[3])})
        wait_for_file_text(sandbox, "/mnt/cluster/first.log", "ready")
        env = {"SLURM_CONF": "/etc/slurm/both.conf"}
        for command in ("squeue", "sbatch --hold --chdir /tmp --wrap true", "scontrol show nodes"):
            result = sandbox.run(command, env=env, foreign=foreign, timeout_s=5)
            assert result.exit == 0, result
        assert sandbox.read("/mnt/cluster/first.log").count("asked") == 3


@thorough_only
@pytest.mark.parametrize("addresses", ["::1", "127.0.0.1 ::1"])
def test_controller_and_web_ui_listen_on_hostname_with_ipv6_address(addresses: str) -> None:
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    conf = slurm_conf(extra_lines=("SlurmctldHost=ctl(six)", "CommunicationParameters=EnableIPv6"))
    with Sandbox() as sandbox:
        sandbox.run(f"printf '%s six\\n' {addresses} >> /etc/hosts")
        sandbox.run(f"{PROGRAMS}/flurm cert bootstrap --cluster testc ca ctl; mkdir /mnt/cluster/flurm")
        sandbox.run("cp -r ca/ctl /mnt/cluster/flurm/tls")
        start_flurm(sandbox, conf, nodes=(), settings='http_host = "six"\njoin_port = 6815\n')
        wait_for_controller(sandbox, foreign=False)
        wait_for_file_text(sandbox, "/mnt/cluster/flurm.out.log", "serving")
        listening = sandbox.run("ss -Hltn").stdout
        for port in (6815, 6816, 6817, 9090):
            assert (f"[::1]:{port} " in listening, f"127.0.0.1:{port} " in listening) == (True, " " in addresses), port

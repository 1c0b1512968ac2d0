"""Where clients find the controller: on any port of a range, over IPv6, and behind one that stands by."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from flurm.bridge.replies import STANDBY
from tests.slurm import roots
from tests.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.slurm.real_slurmd import await_job, await_text
from tests.slurm.sandbox import MUNGE_KEY, Sandbox
from tests.slurm.slurm_conf import slurm_conf
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm
RELEASES = ["22.05", pytest.param("24.11", marks=pytest.mark.trixie)]


def await_up(sandbox: Sandbox, foreign: bool) -> None:
    give_up = time.monotonic() + 20
    while " is UP" not in sandbox.run("scontrol ping", foreign=foreign).stdout:
        assert time.monotonic() < give_up, sandbox.read("/mnt/cluster/flurm.out.log")[-2000:]
        time.sleep(0.1)


@thorough_only
@pytest.mark.parametrize("release", RELEASES)
def test_clients_are_answered_on_whichever_port_of_the_range_they_choose(release: str) -> None:
    if reason := why_not(release):
        pytest.skip(reason)
    foreign = release != "22.05"
    with Sandbox(roots.directory() if foreign else None) as made:
        start_flurm(made, slurm_conf(more=("SlurmctldPort=6817-6820",)), nodes=())
        await_up(made, foreign)
        shown = made.run("scontrol show config", foreign=foreign).stdout
        assert "SlurmctldPort           = 6817-6820\n" in shown
        asked = made.run("for n in $(seq 12); do scontrol ping; done", foreign=foreign).stdout
        assert asked.count(" is UP") == 12
        listening = made.run("ss -Hltn").stdout
        assert [port for port in range(6810, 6830) if f":{port} " in listening] == [6817, 6818, 6819, 6820]


@thorough_only
@pytest.mark.parametrize("release", RELEASES)
def test_clients_and_nodes_find_the_controller_over_ipv6(release: str) -> None:
    if reason := why_not(release):
        pytest.skip(reason)
    foreign = release != "22.05"
    more = ("SlurmctldHost=ctl(::1)", "CommunicationParameters=EnableIPv6")
    conf = slurm_conf(more=more).replace("NodeAddr=127.0.0.1", "NodeAddr=::1")
    with Sandbox(roots.directory() if foreign else None) as made:
        start_flurm(made, conf, nodes=("n1",))
        await_up(made, foreign)
        assert "SlurmctldHost[0]        = ctl(::1)\n" in made.run("scontrol show config", foreign=foreign).stdout
        sent = made.run("sbatch --parsable -w n1 --wrap 'id -un'", "alice", foreign=foreign)
        assert sent.exit == 0, sent.stderr
        await_job(made, int(sent.stdout), "COMPLETED")
        assert "::1" in made.run("ss -Hltn 'sport = :6817'").stdout


@thorough_only
@pytest.mark.parametrize("release", RELEASES)
def test_clients_go_on_at_once_from_a_controller_that_says_that_it_stands_by(release: str) -> None:
    """After another number that says the same, those of 22.05 sleep for a minute."""
    if reason := why_not(release):
        pytest.skip(reason)
    foreign = release != "22.05"
    with Sandbox(roots.directory() if foreign else None) as made:
        start_flurm(made, slurm_conf(), nodes=())
        await_up(made, foreign)
        both = "SlurmctldHost=first(127.0.0.2)\nSlurmctldHost=ctl"
        made.write("/etc/slurm/both.conf", slurm_conf().replace("SlurmctldHost=ctl", both))
        command = [str(PROGRAMS / "python"), "-m", "tests.slurm.standby", MUNGE_KEY, "127.0.0.2", str(STANDBY)]
        made.spawn(command, "/mnt/cluster/first.log", env={"PYTHONPATH": str(Path(__file__).parents[2])})
        await_text(made, "/mnt/cluster/first.log", "ready")
        env = {"SLURM_CONF": "/etc/slurm/both.conf"}
        for command in ("squeue", "sbatch --hold --chdir /tmp --wrap true", "scontrol show nodes"):
            done = made.run(command, env=env, foreign=foreign, timeout_s=5)
            assert done.exit == 0, done
        assert made.read("/mnt/cluster/first.log").count("asked") == 3


@thorough_only
@pytest.mark.parametrize("addresses", ["::1", "127.0.0.1 ::1"])
def test_the_controller_and_its_page_listen_at_a_name_that_has_an_address_of_ipv6(addresses: str) -> None:
    if reason := why_not("22.05"):
        pytest.skip(reason)
    conf = slurm_conf(more=("SlurmctldHost=ctl(six)", "CommunicationParameters=EnableIPv6"))
    with Sandbox() as made:
        made.run(f"printf '%s six\\n' {addresses} >> /etc/hosts")
        made.run(f"{PROGRAMS}/flurm cert bootstrap --cluster testc ca ctl; mkdir /mnt/cluster/flurm")
        made.run("cp -r ca/ctl /mnt/cluster/flurm/tls")
        start_flurm(made, conf, nodes=(), settings='http_host = "six"\njoin_port = 6815\n')
        await_up(made, foreign=False)
        await_text(made, "/mnt/cluster/flurm.out.log", "serving")
        listening = made.run("ss -Hltn").stdout
        for port in (6815, 6816, 6817, 9090):
            assert (f"[::1]:{port} " in listening, f"127.0.0.1:{port} " in listening) == (True, " " in addresses), port

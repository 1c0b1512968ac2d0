"""Transfers between the cluster and a laptop that is 20 ms away, beside rsync over ssh, and a job with many files."""

import functools
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

from bench.breadth.lab import Lab
from bench.breadth.operation import Interface
from bench.breadth.slow_link import delay_link
from protocol.gateway import DEFAULT_PORT
from tests.support.hosts.laptop import USER
from tests.support.hosts.network import Host
from tests.support.hosts.sessions import find_openssh
from tests.support.waiting import until_loop

LARGE_BYTES, MANY_FILES, QUIET_FILES, QUIET_S = 1 << 30, 50_000, 100_000, 20
_SSH_PORT = 22
_RSYNC = "rsync -a -e 'ssh -i key -o StrictHostKeyChecking=no -o LogLevel=error'"


class Transfer(NamedTuple):
    """The cost of one command."""

    cpu_ms: float
    wall_ms: float
    round_trips: int


@functools.cache
def start_sshd(lab: Lab, host: Host) -> None:
    """Let the laptop's user log in as anyone on a host."""
    key = lab.script("cd; test -e key || ssh-keygen -q -t ed25519 -N '' -f key; cat key.pub", None, Interface.LAPTOP)
    options = "-f /dev/null -h /run/key -o AuthorizedKeysFile=/run/allowed -o UsePAM=no -o PidFile=none"
    host.check(f"""
        grep -q ^sshd: /etc/passwd || echo sshd:x:999:999::/:/bin/false >> /etc/passwd
        ssh-keygen -q -t ed25519 -N '' -f /run/key; echo '{key}' > /run/allowed; mkdir -p /run/sshd
        {find_openssh() / "usr/sbin/sshd"} {options}""")


def compare_transfers(lab: Lab, make: str) -> Iterator[tuple[str, Transfer, Transfer]]:
    """Yield each command's name, its cost and that of rsync, for the directory "sent" that a script makes."""
    start_sshd(lab, lab.controller)
    lab.script(f"cd; {make}; sync", None, Interface.LAPTOP)
    remote = f"root@{lab.controller.address}:{lab.directory}/sent"
    up, down = f"{_RSYNC} sent/ {remote}", f"{_RSYNC} {remote}/ got"
    rsync_up, rsync_up_again, rsync_down, rsync_down_again = _measure(lab, _SSH_PORT, up, up, down, down)
    lab.controller.check(f"rm -r {lab.directory}/sent")
    lab.script("cd; rm -r got", None, Interface.LAPTOP)
    put = "flurm data put sent sent"
    first, again, get = _measure(lab, DEFAULT_PORT, put, put, "flurm data get sent got")
    yield from (("data put", first, rsync_up), ("data put again", again, rsync_up_again), ("data get", get, rsync_down))
    job = lab.script("flurm submit --parsable --no-sync --data sent cp -rL sent out", None, Interface.LAPTOP)
    lab.script(f"cd; diff -r sent got; rm -r got; flurm wait {job}", None, Interface.LAPTOP)
    lab.meter.counter.settle(timeout_s=120, window_s=4)
    first, again = _measure(lab, DEFAULT_PORT, *[f"flurm cp {job}:out got/"] * 2)
    yield from (("cp", first, rsync_down), ("cp again", again, rsync_down_again))
    lab.script(
        f"cd; diff -r sent got/out; rm -r sent got; flurm clean {job}; flurm data rm sent", None, Interface.LAPTOP
    )


def _measure(lab: Lab, port: int, *commands: str) -> list[Transfer]:
    results = []
    with delay_link(lab.laptop, lab.controller, port) as total:
        for command in commands:
            lab.script("sync")
            before = replace(total)
            cost = lab.meter.measure(lab.session(lab.laptop, USER), f"cd; {command}")
            results.append(Transfer(cost.cpu_ms, cost.wall_ms, total.since(before).round_trips))
    return results


def measure_quiet_job(lab: Lab, files: int) -> tuple[float, float]:
    """Return the CPU ms and the kB sent by its node in each second, for a job that prints and has unchanging files."""
    script = f"head -c {files}00 /dev/urandom | split -b 100 -a 5; while sleep 1; do echo made; done"
    job = lab.script(f"flurm submit --parsable --sync -w node1 '{script}'")
    lab.script(until_loop(f"flurm logs {job} | grep -q made"))
    time.sleep(QUIET_S)
    lab.meter.counter.settle(timeout_s=120, window_s=4)

    def count_sent_kb() -> float:
        return int(lab.first_node.check("grep eth0: /proc/net/dev").partition(":")[2].split()[8]) / 1000

    sent_kb, cpu_ms = count_sent_kb(), lab.meter.counter.read_ms()
    time.sleep(QUIET_S)
    rates = (lab.meter.counter.read_ms() - cpu_ms) / QUIET_S, (count_sent_kb() - sent_kb) / QUIET_S
    lab.script(f"flurm cancel {job}; ! flurm wait {job}; {until_loop(f'flurm clean {job}')}")
    return rates

"""Only a process of the same user, with the same groups and namespaces, can use or stand in for a warm process."""

import re
import shlex
import sys
from pathlib import Path

import pytest

from flurm.client import native_launcher
from flurm.client.version import VERSION_TEXT
from tests.support.client.launchers import needs_launcher
from tests.support.hosts.network import Network, needs_hosts
from tests.support.slurm.sandbox import Sandbox
from tests.support.transcripts import ROOT
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [needs_launcher, needs_hosts]
ALICE = "setpriv --reuid=1001 --regid=1001 --clear-groups"
OTHERS = {
    "user": "setpriv --reuid=1002 --regid=1002 --clear-groups",
    "root": "",
    "group": "setpriv --reuid=1001 --regid=1002 --clear-groups",
    "groups": "setpriv --reuid=1001 --regid=1001 --groups=1002",
    "mounts": f"unshare --mount {ALICE}",
    "user namespace": f"{ALICE} unshare --map-current-user",
    "root directory": f"chroot /run/root {ALICE}",
}
"""Prefixes that run a command as someone who is not alice in her session."""
CASES = [name if name in ("user", "mounts") else pytest.param(name, marks=thorough_only) for name in OTHERS]
CLIENT = r"""
import os, socket, struct, sys
connection, body = socket.socket(socket.AF_UNIX), b"squeue\0squeue\0-V\0"
connection.connect("\0" + sys.argv[1])
try:
    socket.send_fds(connection, [struct.pack("IIII", len(body), 2 + 1, 0, 0) + body], [os.open("/", 0), os.pipe()[0]])
    print("served" if connection.recv(8) else "refused")
except ConnectionError:
    print("refused")
"""
IMPOSTOR = r"""
import socket, sys
listener = socket.create_server("\0" + sys.argv[1], family=socket.AF_UNIX)
print("listening", flush=True)
print("received", listener.accept()[0].recv(1000), flush=True)
"""


@pytest.fixture(scope="module")
def sandbox():
    with Sandbox(munged=False) as sandbox:
        sandbox.expose_paths(ROOT, Path(sys.prefix), Path(sys.base_prefix))
        sandbox.host_path("/run/squeue").write_bytes(native_launcher.configured_copy("squeue", "-EPXutf8"))
        assert sandbox.run("chmod 755 /run/squeue; mkdir /run/root; mount --rbind / /run/root").exit == 0
        yield sandbox


def addresses(sandbox):
    return set(re.findall(r"@(flurm-warm/\d+/v\S+)", sandbox.run("cat /proc/net/unix").stdout))


def run_squeue(sandbox, prefix):
    """Run the launcher, and return the addresses of the warm processes that it started."""
    before = addresses(sandbox)
    assert sandbox.run(f"FLURM_WARM=100 {prefix} /run/squeue -V").stdout == f"{VERSION_TEXT}\n"
    return addresses(sandbox) - before


def stop_warm_processes(sandbox):
    """End them by their PIDs in the sandbox."""
    sandbox.run("for p in /proc/[0-9]*; do grep -qzx 'flurm.cli.war[m]' $p/cmdline && kill -KILL ${p#/proc/}; done")
    wait_until(lambda: not addresses(sandbox))


@pytest.fixture
def address(sandbox):
    """The address of a running warm process of alice."""
    (address,) = run_squeue(sandbox, ALICE)
    yield address
    stop_warm_processes(sandbox)


def python(prefix, code, *args):
    return f"{prefix} {shlex.join([sys.executable, '-IS', '-c', code, *args])}"


@pytest.mark.parametrize("other", CASES)
def test_warm_process_serves_nobody_else(sandbox, address, other):
    assert sandbox.run(python(ALICE, CLIENT, address)).stdout == "served\n"
    assert sandbox.run(python(OTHERS[other], CLIENT, address)).stdout == "refused\n"
    assert len(run_squeue(sandbox, OTHERS[other])) == 1


@pytest.mark.parametrize("other", CASES)
def test_launcher_sends_nothing_to_whoever_took_its_address(sandbox, address, other):
    stop_warm_processes(sandbox)
    log = f"/run/{other}.log"
    impostor = sandbox.spawn(["sh", "-c", python(OTHERS[other], IMPOSTOR, address)], log)
    wait_until(lambda: sandbox.read(log))
    run_squeue(sandbox, ALICE)
    impostor.wait(20)
    assert sandbox.read(log) == "listening\nreceived b''\n"


@thorough_only
@pytest.mark.timeout(600)
def test_user_of_a_joined_host_gets_a_warm_process_but_jobs_do_not():
    count = "echo $(ps -u alice -o args | grep -c 'flurm.cli.war[m]')"
    with Network(has_slurm=False) as network:
        ctl, node = network.add("ctl"), network.add("node1")
        node.check(ctl.init().node)
        queries = "squeue; env -i /usr/local/bin/squeue; env -i setsid -f /usr/local/bin/sinfo | cat"
        ctl.check(f"sbatch -W -w node1 -o out --wrap {shlex.quote(f'{queries}; {count}')}", "alice")
        assert ctl.check("cat out", "alice").endswith("\n0\n")

        script = "sbatch -H -J mine --wrap true; sinfo; sprio; sshare; sacct; squeue -h -o %u:%j"
        assert node.check(f"{script}; {count}", "alice").endswith("\nalice:mine\n2\n")
        for command in ("squeue -h -o %u:%j", "sinfo", "sprio -o %i", "sshare -o user", "sacct -X", "scontrol ping"):
            assert node.check(command, "alice") == node.check(f"FLURM_WARM=0 {command}", "alice") != ""
        node.check("mkdir /mnt/alice/disk; mount -t tmpfs none /mnt/alice/disk")
        node.check("cd disk; squeue", "alice")
        node.check("umount /mnt/alice/disk; flurm leave")
        assert node.run("ls /usr/local/bin/squeue").exit

"""A cluster of one machine with all that only Linux has taken away (`like_a_mac`). No real Mac has run this."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
from pathlib import Path

import psutil
import pytest

from tests.application.controllers import until, write_config
from tests.first_minute import like_a_mac
from tests.ports import free_ports
from tests.thorough import thorough_only

ROOT = Path(__file__).parents[2]
PATIENCE_S = 100
FOR_LINUX = {
    "actors/net/peers/connection.py": "several controllers, which a Mac refuses",
    "actors/net/peers/wire.py": "the same",
    "flurm/cli/daemons/daemon.py": "in the place of Slurm's daemons",
    "flurm/cli/site_programs.py": "an access control list, where there are such",
    "flurm/node/cgroups.py": "control groups",
    "flurm/node/identity.py": "the way back to root, for SPANK plugins alone",
    "flurm/node/pmix/server.py": "PMIx",
    "flurm/node/private_dirs.py": "a job's own /tmp",
    "flurm/node/spank/host.py": "SPANK plugins",
    "flurm/node/spool.py": "an access control list, where there are such",
    "flurm/storage/owner_lock.py": "locks of the first release, which ran on Linux alone",
}


class Mac:
    """A cluster, and its user's terminal."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.python = folder, like_a_mac.python_in(folder / "venv")
        self.config = write_config(folder, embedded_node=True)

    def flurm(self, *words: str, status: int = 0) -> str:
        done = subprocess.run(
            [self.python, "-m", "flurm.cli.main", *words], env=os.environ | {"FLURM_CONF": str(self.config)},
            cwd=self.folder, capture_output=True, text=True, timeout=PATIENCE_S, check=False,
        )  # fmt: skip
        assert done.returncode == status, done.stdout + done.stderr + self.logs()
        return done.stdout

    def logs(self) -> str:
        return "".join(each.read_text() for each in self.folder.glob("log/*.log"))

    def process_in(self, name: str) -> psutil.Process:
        """The one whose number a job writes to that file."""
        file = self.folder / name
        return psutil.Process(int(until(lambda: file.exists() and file.read_text(), PATIENCE_S)))


@pytest.fixture(scope="module")
def mac(tmp_path_factory):
    mac = Mac(tmp_path_factory.mktemp("mac"))
    mac.flurm("start")
    yield mac
    assert mac.flurm("stop") == "stopped\n"
    assert not re.search("AttributeError|/proc/", mac.logs())


def has_ended(process: psutil.Process) -> bool:
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_calls_of_linux_stand_in_one_place():
    call = re.compile("|".join(rf"\b{module}\.({names})\b" for module, names in like_a_mac.LINUX_ONLY.items()))
    files = (each for package in ("flurm", "actors", "protocol") for each in (ROOT / package).rglob("*.py"))
    users = {str(each.relative_to(ROOT)) for each in files if call.search(each.read_text())}
    assert {each for each in users if not each.startswith("flurm/portable/")} == set(FOR_LINUX)


def test_a_job_runs_unbound_and_what_it_leaves_behind_is_ended(mac):
    told = "import os; print(hasattr(os, 'pidfd_open'), os.path.exists('/proc/self'))"
    script = f'{mac.python} -c "{told}"; grep Cpus_allowed: /proc/self/status; (sleep 900 & echo $! >left); exit 3'
    own = next(line for line in Path("/proc/self/status").read_text().splitlines() if "Cpus_allowed:" in line)
    assert mac.flurm("run", "--cpus", "1", script, status=3) == f"False False\n{own}\n"
    with contextlib.suppress(psutil.NoSuchProcess):
        assert has_ended(mac.process_in("left"))


@thorough_only
def test_status_tree_and_doctor_tell_how_it_is(mac):
    until(lambda: json.loads(mac.flurm("status", "--json"))["nodes"]["up"], PATIENCE_S)
    assert "flurm_job_manager" in mac.flurm("tree")
    assert "this is not Linux: CPU binding" in mac.flurm("doctor")


@thorough_only
def test_several_controllers_are_refused(mac, tmp_path):
    other = write_config(tmp_path)
    other.write_text(other.read_text() + f"controllers = {[f'127.0.0.1:{port}' for port in free_ports(3)]}\n")
    mac.flurm("start", "--config", str(other), status=1)
    assert "several controllers requires Linux" in (tmp_path / "log/flurm.log").read_text()


@thorough_only
def test_steps_have_their_input_output_and_labels(mac):
    assert sorted(mac.flurm("srun", "-n2", "-O", "--label", "echo", "hi").splitlines()) == ["0: hi", "1: hi"]
    mac.flurm("srun", "--label", "-o", "labelled%t", "echo", "hi")
    assert (mac.folder / "labelled0").read_text() == "0: hi\n"


@thorough_only
def test_a_step_lasts_until_its_labelled_lines_are_in_their_file(mac):
    os.mkfifo(mac.folder / "slow0")
    slowly = "exec <slow0; until [ -e written ]; do sleep 0.1; done; sleep 2; wc -l"
    with subprocess.Popen(["timeout", "90", "sh", "-c", slowly], cwd=mac.folder, stdout=subprocess.PIPE) as reader:
        mac.flurm("srun", "--label", "-o", "slow%t", "sh", "-c", "seq 12000; touch written")
        assert int(reader.stdout.read()) == 12000


@thorough_only
def test_a_job_that_holds_too_much_memory_is_ended(mac):
    hog = f"{mac.python} -c \"import time; kept = b'x' * (200 << 20); time.sleep(900)\""
    job = mac.flurm("sbatch", "--parsable", "--mem=50M", "--wrap", hog).strip()
    until(lambda: mac.flurm("squeue", "-h", "-t", "all", "-o", "%T", "-j", job) == "OUT_OF_MEMORY\n", PATIENCE_S)


@thorough_only
def test_a_job_outlives_a_killed_controller_and_is_cancelled_with_its_orphans(mac):
    job = mac.flurm("sbatch", "--parsable", "--wrap", "(sleep 900 & echo $! >orphan); sleep 900").strip()
    orphan = mac.process_in("orphan")
    controller = psutil.Process(json.loads(mac.flurm("status", "--json"))["pid"])
    controller.send_signal(signal.SIGKILL)
    until(lambda: has_ended(controller), PATIENCE_S)
    mac.flurm("start")
    assert not has_ended(orphan)
    mac.flurm("scancel", job)
    until(lambda: has_ended(orphan), PATIENCE_S)
    until(lambda: mac.flurm("squeue", "-h", "-j", job) == "", PATIENCE_S)


@thorough_only
def test_clients_that_are_slow_are_heard_out_while_others_are_served(mac):
    host, _, port = json.loads(mac.flurm("status", "--json"))["address"].rpartition(":")
    slow = [socket.create_connection((host, int(port)), PATIENCE_S) for _ in range(40)]
    for each in slow:
        each.sendall(b"\0\0\0\x20")
    assert "debug" in mac.flurm("sinfo")
    for each in slow:
        with each:
            each.sendall(bytes(32))
            while each.recv(4096):  # it is no request: refused, and closed
                pass

"""A single-host cluster with all Linux-only APIs removed (`fake_macos`). Never run on a real Mac."""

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

from tests.support.controller.in_process import write_config
from tests.support.install import fake_macos
from tests.support.ports import free_ports
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

ROOT = Path(__file__).parents[3]
TIMEOUT_S = 100
LINUX_ONLY_FILES = {
    "flurm/controller/peers/connection.py": "multiple controllers, which are not supported on macOS",
    "flurm/controller/peers/wire.py": "multiple controllers, which are not supported on macOS",
    "flurm/cli/daemons/daemon.py": "drop-in replacements for Slurm's daemons",
    "flurm/cli/warm/peer.py": "the warm process, whose launcher is built only on Linux",
    "flurm/cli/warm/srun.py": "the warm process, whose launcher is built only on Linux",
    "flurm/cli/setup/program_checks.py": "POSIX ACLs, where supported",
    "flurm/node/cgroups.py": "control groups",
    "flurm/node/process_setup.py": "regaining root privileges, only for SPANK plugins",
    "flurm/node/pmix/server.py": "PMIx",
    "flurm/node/private_dirs.py": "a job's own /tmp",
    "flurm/node/spank/host.py": "SPANK plugins",
    "flurm/node/spool.py": "POSIX ACLs, where supported",
    "flurm/trees/walking.py": "file leases, where supported",
    "flurm/util/direct_io.py": "writing past the page cache, where supported",
    "flurm/upgrade/trust.py": "POSIX ACLs, on Linux",
    "flurm/net/reachability.py": "TCP_QUICKACK, on Linux",
    "flurm/storage/owner_lock.py": "locks of the first release, which ran only on Linux",
}


class MacCluster:
    """A cluster and its `flurm` command, both running on the imitated macOS."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.python = directory, fake_macos.create_macos_python(directory / "venv")
        self.config = write_config(directory, embedded_node=True)

    def flurm(self, *args: str, status: int = 0) -> str:
        result = subprocess.run(
            [self.python, "-m", "flurm.cli.main", *args], env=os.environ | {"FLURM_CONF": str(self.config)},
            cwd=self.directory, capture_output=True, text=True, timeout=TIMEOUT_S, check=False,
        )  # fmt: skip
        assert result.returncode == status, result.stdout + result.stderr + self.logs()
        return result.stdout

    def logs(self) -> str:
        return "".join(path.read_text() for path in self.directory.glob("log/*.log"))

    def process_from_pid_file(self, name: str) -> psutil.Process:
        """Wait for a job to write a PID to the file `name`, and return that process."""
        file = self.directory / name
        return psutil.Process(int(wait_until(lambda: file.exists() and file.read_text(), TIMEOUT_S)))


@pytest.fixture(scope="module")
def mac(tmp_path_factory):
    mac = MacCluster(tmp_path_factory.mktemp("mac"))
    mac.flurm("start")
    yield mac
    assert mac.flurm("stop") == "stopped\n"
    assert not re.search("AttributeError|/proc/", mac.logs())


def has_ended(process: psutil.Process) -> bool:
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_linux_only_calls_are_confined_to_known_files():
    call = re.compile("|".join(rf"\b{module}\.({names})\b" for module, names in fake_macos.LINUX_ONLY.items()))
    files = (path for package in ("flurm", "actors", "protocol") for path in (ROOT / package).rglob("*.py"))
    callers = {str(path.relative_to(ROOT)) for path in files if call.search(path.read_text())}
    assert {path for path in callers if not path.startswith("flurm/portable/")} == set(LINUX_ONLY_FILES)


@thorough_only
def test_job_runs_unbound_and_leftover_processes_are_killed(mac):
    probe = "import os; print(hasattr(os, 'pidfd_open'), os.path.exists('/proc/self'))"
    script = f'{mac.python} -c "{probe}"; grep Cpus_allowed: /proc/self/status; (sleep 900 & echo $! >left); exit 3'
    affinity = next(line for line in Path("/proc/self/status").read_text().splitlines() if "Cpus_allowed:" in line)
    assert mac.flurm("run", "--cpus", "1", script, status=3) == f"False False\n{affinity}\n"
    with contextlib.suppress(psutil.NoSuchProcess):
        assert has_ended(mac.process_from_pid_file("left"))


@thorough_only
def test_status_tree_and_doctor_work(mac):
    wait_until(lambda: json.loads(mac.flurm("status", "--json"))["nodes"]["up"], TIMEOUT_S)
    assert "flurm_job_manager" in mac.flurm("tree")
    assert "this is not Linux: CPU binding" in mac.flurm("doctor")


@thorough_only
def test_several_controllers_are_refused(mac, tmp_path):
    config = write_config(tmp_path)
    config.write_text(config.read_text() + f"controllers = {[f'127.0.0.1:{port}' for port in free_ports(3)]}\n")
    mac.flurm("start", "--config", str(config), status=1)
    assert "several controllers requires Linux" in (tmp_path / "log/flurm.log").read_text()


@thorough_only
def test_step_output_is_labelled(mac):
    assert sorted(mac.flurm("srun", "-n2", "-O", "--label", "echo", "hi").splitlines()) == ["0: hi", "1: hi"]
    mac.flurm("srun", "--label", "-o", "labelled%t", "echo", "hi")
    assert (mac.directory / "labelled0").read_text() == "0: hi\n"


@thorough_only
def test_step_ends_only_after_labelled_output_is_written(mac):
    os.mkfifo(mac.directory / "slow0")
    slow_reader = "exec <slow0; until [ -e written ]; do sleep 0.1; done; sleep 2; wc -l"
    with subprocess.Popen(
        ["timeout", "90", "sh", "-c", slow_reader], cwd=mac.directory, stdout=subprocess.PIPE
    ) as reader:
        mac.flurm("srun", "--label", "-o", "slow%t", "sh", "-c", "seq 12000; touch written")
        assert int(reader.stdout.read()) == 12000


@thorough_only
def test_job_exceeding_memory_limit_is_killed(mac):
    hog = f"{mac.python} -c \"import time; kept = b'x' * (200 << 20); time.sleep(900)\""
    job = mac.flurm("sbatch", "--parsable", "--mem=50M", "--wrap", hog).strip()
    wait_until(lambda: mac.flurm("squeue", "-h", "-t", "all", "-o", "%T", "-j", job) == "OUT_OF_MEMORY\n", TIMEOUT_S)


@thorough_only
def test_a_job_outlives_a_killed_controller_and_is_cancelled_with_its_orphans(mac):
    job = mac.flurm("sbatch", "--parsable", "--wrap", "(sleep 900 & echo $! >orphan); sleep 900").strip()
    orphan = mac.process_from_pid_file("orphan")
    controller = psutil.Process(json.loads(mac.flurm("status", "--json"))["pid"])
    controller.send_signal(signal.SIGKILL)
    wait_until(lambda: has_ended(controller), TIMEOUT_S)
    mac.flurm("start")
    assert not has_ended(orphan)
    mac.flurm("scancel", job)
    wait_until(lambda: has_ended(orphan), TIMEOUT_S)
    wait_until(lambda: mac.flurm("squeue", "-h", "-j", job) == "", TIMEOUT_S)


@thorough_only
def test_slow_clients_are_read_completely_while_others_are_served(mac):
    host, _, port = json.loads(mac.flurm("status", "--json"))["address"].rpartition(":")
    slow = [socket.create_connection((host, int(port)), TIMEOUT_S) for _ in range(40)]
    for connection in slow:
        connection.sendall(b"\0\0\0\x20")
    assert "debug" in mac.flurm("sinfo")
    for connection in slow:
        with connection:
            connection.sendall(bytes(32))
            while connection.recv(4096):  # not a valid request, so it is rejected and closed
                pass

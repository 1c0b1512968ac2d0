"""The clusters that the benchmarks compare: Debian's Slurm and FLURM.

Each cluster runs a controller and one node with two CPUs in a sandbox that has its own mounts, network, PIDs and
munged. Both keep their state under the same directory on a real disk, because a sandbox's own files are in memory,
where durability would cost nothing. Both use the same client programs, with different slurm.conf files.
"""

import shlex
import subprocess
import time
from pathlib import Path
from typing import Self

from bench.checkout import THIS_CHECKOUT, Checkout
from bench.load import BenchError, LoadResult, parse_load_result
from tests.support.slurm.sandbox import MUNGE_KEY, CommandResult, Sandbox

NODE_CPUS = 2
STARTUP_TIMEOUT_S = 60.0
SLURM_CONF_PATH = "/etc/slurm/slurm.conf"

SLURM_TUNING = """\
SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,bf_interval=1
CompleteWait=0
"""
_SLURM_CONF_TEMPLATE = """\
ClusterName=bench
SlurmctldHost=ctl(127.0.0.1)
SlurmUser=root
StateSaveLocation={directory}/state
SlurmdSpoolDir={directory}/spool.%n
SlurmctldPidFile={directory}/slurmctld.pid
SlurmdPidFile={directory}/slurmd.pid
SlurmctldLogFile={directory}/slurmctld.log
SlurmdLogFile={directory}/slurmd.log
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MailProg=/bin/true
MaxJobCount=200000
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SlurmdParameters=config_overrides
{tuning}NodeName=n1 NodeHostname=ctl NodeAddr=127.0.0.1 Port=17001 CPUs={cpus} RealMemory=1000 State=UNKNOWN
PartitionName=debug Nodes=n1 Default=YES MaxTime=1:00:00 State=UP
"""
_FLURM_TOML_TEMPLATE = """\
[flurm]
cluster_name = "bench"
controller_name = "ctl"
slurmctld_host = "127.0.0.1"
munge_key = "{munge_key}"
munge_socket = "/run/munge/munge.socket.2"
state_dir = "{directory}/state"
log_dir = "{directory}/log"
spool_dir = "{directory}/spool"
max_job_count = 200000
fair_sharing = false  # Slurm's policy, as in the runs of slurmctld.
proportional_defaults = false
max_job_share = 1

[flurm.slurmd]
cpus = {cpus}
"""


class BenchCluster:
    """Base class for a sandboxed benchmark cluster, used as a context manager.

    Subclasses start the daemons.
    """

    name = ""
    program = ""

    def __init__(self, directory: Path, load_program: Path) -> None:
        """Start the cluster in a new sandbox and wait until it is ready.

        `directory` holds its state and logs. `load_program` is the compiled libslurm load generator.
        """
        self.directory = directory
        self._load_program = load_program
        directory.chmod(0o755)
        self.sandbox = Sandbox()
        try:
            self._controller = self.start()
            self._wait_until_ready()
            self.pid = self.find_pid(self._controller, self.program)
        except BaseException:
            self.sandbox.close()
            raise

    def start(self) -> subprocess.Popen[bytes]:
        """Start the controller and the node, and return the controller's wrapper process."""
        raise NotImplementedError

    def __enter__(self) -> Self:
        """Return the cluster, which has been running since its construction."""
        return self

    def __exit__(self, *_: object) -> None:
        """Stop the cluster by closing its sandbox."""
        self.sandbox.close()

    def run(self, command: str, timeout_s: int = 60) -> CommandResult:
        """Run a shell command in the sandbox, without checking its exit status."""
        return self.sandbox.run(command, timeout_s=timeout_s)

    def run_load(self, verb: str, *args: int, timeout_s: int = 900) -> LoadResult:
        """Run the load generator against the controller and return its results, or raise `BenchError`.

        `verb` is the workload: "submit", "ping", "jobs" or "short". `args` are the number of requests and, optionally,
        of threads.
        """
        argv = [str(self._load_program), verb, *map(str, args)]
        result = self.sandbox.run(argv, timeout_s=timeout_s)
        try:
            return parse_load_result(result.stdout, result.stderr)
        except BenchError as error:
            raise BenchError(f"{self.name}: {error}\n{self.log_tail()}") from error

    def resident_kib(self) -> int:
        """Return the controller's resident memory in KiB."""
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith("VmRSS:"):
                return int(line.split()[1])
        raise BenchError(f"{self.name}: the controller exited unexpectedly\n{self.log_tail()}")

    def cpu_ms(self) -> float:
        """Return the controller's CPU time so far, from the clock that clock_getcpuclockid(3) returns."""
        return time.clock_gettime(~self.pid << 3 | 2) * 1e3

    def log_tail(self) -> str:
        """Return the last lines of the daemons' logs, for use in error messages."""
        return self.run(f"find {self.directory} -name '*.log' -type f | xargs tail -n 5 2>&1 | cut -c1-300").stdout

    def version(self) -> str:
        """Return the controller's name and version."""
        raise NotImplementedError

    def _wait_until_ready(self) -> None:
        """Wait until the node is idle, or raise `BenchError` after the startup timeout."""
        deadline = time.monotonic() + STARTUP_TIMEOUT_S
        while (result := self.run("sinfo -h -p debug -o %T")).stdout.strip() != "idle":
            if time.monotonic() > deadline:
                raise BenchError(f"{self.name} did not become ready: {result.stdout}{result.stderr}\n{self.log_tail()}")
            time.sleep(0.1)

    def find_pid(self, wrapper: subprocess.Popen[bytes], program: str) -> int:
        """Return a daemon's own PID, searching down from the sandbox process that wraps it.

        It is the first process whose command line names `program`. Raises `BenchError` if there is none.
        """
        queue = [wrapper.pid]
        while queue:
            pid = queue.pop(0)
            argv = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
            if program in argv[:4]:
                return pid
            queue += map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())
        raise BenchError(f"{self.name}: no {program} process is running\n{self.log_tail()}")


class SlurmCluster(BenchCluster):
    """A cluster of the installed slurmctld and slurmd. `tuning` holds extra lines for slurm.conf."""

    name = "slurmctld"
    program = "slurmctld"
    tuning = SLURM_TUNING

    def start(self) -> subprocess.Popen[bytes]:
        """Start slurmctld and then slurmd, so that the node's first registration succeeds."""
        conf = _SLURM_CONF_TEMPLATE.format(directory=self.directory, tuning=self.tuning, cpus=NODE_CPUS)
        self.sandbox.write(SLURM_CONF_PATH, conf)
        self.sandbox.write("/etc/slurm/cgroup.conf", "CgroupPlugin=cgroup/v1\n")
        self.run(f"mkdir -p {self.directory}/state {self.directory}/spool.n1")
        controller = self.sandbox.spawn(["slurmctld", "-D"], f"{self.directory}/slurmctld.out.log")
        deadline = time.monotonic() + STARTUP_TIMEOUT_S
        while "UP" not in self.run("scontrol ping").stdout and time.monotonic() < deadline:
            time.sleep(0.1)
        self.sandbox.spawn(["slurmd", "-D", "-N", "n1"], f"{self.directory}/slurmd.out.log")
        return controller

    def version(self) -> str:
        """Return the version, such as `slurmctld 22.05.8`."""
        return f"slurmctld {self.run('slurmctld -V').stdout.split()[-1]}"


class StockSlurmCluster(SlurmCluster):
    """A Slurm cluster with the default scheduler settings."""

    name = "slurmctld, stock"
    tuning = ""


class FlurmCluster(BenchCluster):
    """A cluster of one `flurm foreground` controller with its embedded node."""

    name = "flurm"
    program = "flurm.cli.main"

    def __init__(self, directory: Path, load_program: Path, checkout: Checkout = THIS_CHECKOUT) -> None:
        """Start a sandboxed FLURM cluster from the code in `checkout`, and wait until it is ready.

        `directory` holds its state and logs. `load_program` is the compiled libslurm load generator.
        """
        self._flurm_argv = checkout.flurm_argv
        super().__init__(directory, load_program)

    def render_config(self) -> str:
        """Return the contents of flurm.toml."""
        return _FLURM_TOML_TEMPLATE.format(directory=self.directory, munge_key=MUNGE_KEY, cpus=NODE_CPUS)

    def start(self) -> subprocess.Popen[bytes]:
        """Generate the clients' slurm.conf and start the controller, which starts its own node."""
        config = f"{self.directory}/flurm.toml"
        self.sandbox.write(config, self.render_config())
        client = self.run(shlex.join([*self._flurm_argv, "client-config", "--config", config]))
        if client.exit:
            raise BenchError(f"flurm client-config: {client.stderr}")
        self.sandbox.write(SLURM_CONF_PATH, client.stdout)
        return self.sandbox.spawn(
            [*self._flurm_argv, "foreground", "--config", config], f"{self.directory}/flurm.out.log"
        )

    def version(self) -> str:
        """Return the version, such as `flurm 0.1.0`."""
        return self.run(shlex.join([*self._flurm_argv, "--version"])).stdout.strip().replace(", version", "")

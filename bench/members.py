"""Measure the cost of replication and of a long queue. Run: python -m bench --members

Each controller is a separate `flurm foreground` process at 127.0.0.1, .2 or .3 in one sandbox. All keep their state on
the same real disk. The load comes from `load.c`.

Commits: 1, 8 and 64 threads submit held jobs in turn to a single controller, to the leader of three, and to a follower
that forwards them. Each submission is one commit. Waiting entries share one sync, and the leader's metrics show how
many did. The disk's raw sync rate is measured between runs.

Many jobs: a controller starts from a snapshot of 100,000 pending jobs, built with `flurm.core`. The benchmark measures
the time until it answers a ping, its resident memory, and the time of a live backup, which writes the same data as a
snapshot. Two empty members then join and receive the snapshot. Finally the leader lists all jobs, takes a backup and
schedules at the same time, while the followers record the longest gap between its messages.
"""

import json
import shlex
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import flurm.bridge.configure as configure
from bench.checkout import THIS_CHECKOUT, Checkout
from bench.clusters import SLURM_CONF_PATH, STARTUP_TIMEOUT_S, BenchCluster
from bench.load import BenchError, LoadResult
from bench.measures import disk_syncs_per_second
from flurm.config import Config
from flurm.core import commands, versions
from flurm.core.apply import apply
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import JobSpec, Script
from tests.support.slurm.sandbox import MUNGE_KEY

SUBMISSIONS_BY_THREADS = {1: 300, 8: 1_500, 64: 1_500}
"""The number of submissions per measurement, by number of concurrent clients."""
MANY_JOBS = 100_000
# A benchmark can run an older commit, which logs the second text, or only the third in release 0.1.0.
_READY_LOG_MESSAGES = ("accepting client requests", "clients are served", "FLURM serves")
_STORE_JOBS_SCRIPT = """
import sys
from pathlib import Path
from bench.members import with_jobs
from flurm.config import load
from flurm.core import snapshot
from flurm.raft.records import HardState
from flurm.storage.hard_state import HardStateFile
from flurm.storage.snapshots import SnapshotStore
config = load(Path(sys.argv[1]))
state = Path(config.state_dir)
SnapshotStore(state / "snapshots").write(1, 1, [snapshot.dump(with_jobs(config, int(sys.argv[2])))])
HardStateFile(state / "raft" / "hard_state").save(HardState(1))
"""
"""Writes a snapshot at index 1 of term 1 and a matching hard state, in the storage format of the checkout that runs
it.
"""

_TOML = """\
[flurm]
cluster_name = "bench"
controller_name = "{name}"
slurmctld_host = "{address}"
http_host = "{address}"
munge_key = "{munge_key}"
state_dir = "{directory}/{name}/state"
log_dir = "{directory}/{name}/log"
embedded_node = false
max_job_count = 1000000
fair_sharing = false  # Slurm's policy, as in the runs of slurmctld.
proportional_defaults = false
max_job_share = 1
raft_election_timeout = [500, 1000]
raft_heartbeat_interval = 100
raft_ca = "{directory}/tls/{name}/ca.pem"
raft_certificate = "{directory}/tls/{name}/cert.pem"
raft_key = "{directory}/tls/{name}/key.pem"
controllers = [
{controllers}]

{nodes}"""
_SLURM_CONF = (
    "ClusterName=bench\n{hosts}SlurmctldPort=6817\nSlurmUser=root\nNodeName=n1\nPartitionName=debug Nodes=n1\n"
    "MessageTimeout=100\n"
)


class ControllerCluster(BenchCluster):
    """A benchmark cluster of `count` FLURM controllers without node daemons.

    The first controller starts with `initial_jobs` pending jobs. `spares` more controllers are configured, but neither
    started nor added as members.
    """

    program = "flurm.cli.main"
    nodes_toml = '[[flurm.nodes]]\nname = "n1"\ncpus = 2\nmemory = 1000\n'

    def __init__(
        self,
        directory: Path,
        load_program: Path,
        count: int,
        initial_jobs: int = 0,
        spares: int = 0,
        checkout: Checkout = THIS_CHECKOUT,
    ) -> None:
        """Start `count` FLURM controllers from `checkout` in a sandbox, and wait until they serve.

        The first starts with `initial_jobs` pending jobs. `spares` more controllers are configured, but neither started
        nor added. `load_program` is the compiled load generator.
        """
        self._checkout = checkout
        self.names = [f"c{number + 1}" for number in range(count)]
        self.spares = [f"c{number + 1}" for number in range(count, count + spares)]
        self.name = f"{count} member{'s' if count > 1 else ''}"
        self._initial_jobs = initial_jobs
        self.startup_s = 0.0
        super().__init__(directory, load_program)

    def start(self) -> subprocess.Popen[bytes]:
        """Start all member controllers and return the first one's wrapper process."""
        all_names = [*self.names, *self.spares]
        self.run_flurm(f"cert bootstrap {self.directory}/tls --cluster bench {' '.join(all_names)}")
        for name in all_names:
            self.sandbox.write(self._config_path(name), self._render_config(name))
        hosts = "".join(f"SlurmctldHost={name}({_loopback_address(name)})\n" for name in self.names)
        self.sandbox.write(SLURM_CONF_PATH, _SLURM_CONF.format(hosts=hosts))
        if self._initial_jobs:
            self._checkout.run_python(_STORE_JOBS_SCRIPT, self._config_path(self.names[0]), str(self._initial_jobs))
        start_s = time.monotonic()
        first, *_ = [self.start_controller(name) for name in self.names]
        self._wait_for_ping()
        self.startup_s = time.monotonic() - start_s
        self.wait_until(
            "all controllers to start",
            lambda: self._all_logs_contain("FLURM serves") and self.run("sinfo -h").exit == 0,
        )
        return first

    def start_controller(self, name: str) -> subprocess.Popen[bytes]:
        """Start one controller and return its wrapper process."""
        argv = [*self._checkout.flurm_argv, "foreground", "--config", self._config_path(name)]
        return self.sandbox.spawn(argv, f"{self.directory}/{name}.out.log")

    def run_flurm(self, args: str, timeout_s: int = 120) -> str:
        """Run a `flurm` command and return its output, or raise `BenchError`."""
        result = self.run(f"{shlex.join(self._checkout.flurm_argv)} {args}", timeout_s=timeout_s)
        if result.exit:
            raise BenchError(f"flurm {args}: {result.stdout}{result.stderr}\n{self.log_tail()}")
        return result.stdout

    def run_flurm_on(self, args: str, name: str = "c1") -> str:
        """Run a `flurm` command against the named controller and return its output."""
        return self.run_flurm(f"{args} --config {self._config_path(name)}")

    def transfer_leadership(self, name: str) -> None:
        """Make the named controller the leader and wait until all members agree, or raise `BenchError`."""
        self.run_flurm_on(f"cluster transfer-leadership {name}")
        self.wait_until(
            f"{name} to become leader", lambda: all(self.raft_status(member)["leader"] == name for member in self.names)
        )

    def wait_for_leader(self) -> str:
        """Wait until all members agree on the leader and return its name, or raise `BenchError`."""
        self.wait_until(
            "all controllers to recognize the leader",
            lambda: len({self.raft_status(member)["leader"] for member in self.names}) == 1,
        )
        leader: str = self.raft_status(self.names[0])["leader"]
        return leader

    def run_load_on(self, name: str, verb: str, *args: int) -> LoadResult:
        """Run the load generator against the named controller, leader or not, or raise `BenchError`."""
        hosts = f"SlurmctldHost={name}({_loopback_address(name)})\n"
        self.sandbox.write(SLURM_CONF_PATH, _SLURM_CONF.format(hosts=hosts))
        return self.run_load(verb, *args)

    def read_log_counters(self, name: str) -> tuple[float, float]:
        """Return a controller's totals of log entries written and of syncs, or raise `BenchError`."""
        code = f"import urllib.request as r; print(r.urlopen('http://{_loopback_address(name)}:9090/metrics').read().decode())"
        result = self.run(f"{shlex.quote(sys.executable)} -c {shlex.quote(code)}")
        if result.exit:
            raise BenchError(f"cannot read the metrics of controller {name}: {result.stderr}")
        metrics = dict(line.split() for line in result.stdout.splitlines() if line.startswith("flurm_storage_"))
        return float(metrics["flurm_storage_entries_total"]), float(metrics["flurm_storage_syncs_total"])

    def longest_silence_ms(self) -> int:
        """Return the longest gap between messages from the leader that any added member has seen."""
        return max(int(self.raft_status(name)["longest_silence_ms"]) for name in self.spares)

    def raft_status(self, name: str) -> dict[str, Any]:
        """Return the named controller's `consensus.status()`."""
        status: dict[str, Any] = json.loads(self.run_flurm_on("eval --json 'consensus.status()'", name))
        return status

    def version(self) -> str:
        """Return an empty string, because this benchmark does not report versions."""
        return ""

    def _wait_until_ready(self) -> None:
        """Do nothing, because there is no node to wait for."""

    def _wait_for_ping(self) -> None:
        """Wait until all controllers answer `scontrol ping`.

        The logs are checked first, because a client that connects too early sleeps for a second.
        """
        self.wait_until("all controllers to accept clients", lambda: self._all_logs_contain(*_READY_LOG_MESSAGES))
        self.wait_until("all controllers to answer scontrol ping", self._all_answer_ping)

    def _all_logs_contain(self, *messages: str) -> bool:
        """Return whether every member's log contains at least one of the messages."""
        logs = [Path(f"{self.directory}/{name}.out.log") for name in self.names]
        return all(log.exists() and any(text in log.read_text() for text in messages) for log in logs)

    def _all_answer_ping(self) -> bool:
        """Return whether `scontrol ping` shows all the initial controllers as UP."""
        return self.run("scontrol ping").stdout.count("UP") == len(self.names)

    def wait_until(self, description: str, condition: Callable[[], bool]) -> None:
        """Poll until `condition` is true, or raise `BenchError` after the startup timeout."""
        deadline_s = time.monotonic() + STARTUP_TIMEOUT_S
        while not condition():
            if time.monotonic() > deadline_s:
                raise BenchError(
                    f"{self.name}: timed out after {STARTUP_TIMEOUT_S:g} s waiting for {description}\n{self.log_tail()}"
                )
            time.sleep(0.02)

    def _config_path(self, name: str) -> str:
        """Return the path of the named controller's TOML configuration file."""
        return f"{self.directory}/{name}.toml"

    def _render_config(self, name: str) -> str:
        """Return the named controller's flurm.toml, which lists it and the initial Raft members."""
        controllers = "".join(
            f'  {{ name = "{member}", host = "{_loopback_address(member)}", port = 6817, raft_port = 6816 }},\n'
            for member in dict.fromkeys((*self.names, name))
        )
        return _TOML.format(
            name=name,
            address=_loopback_address(name),
            munge_key=MUNGE_KEY,
            directory=self.directory,
            controllers=controllers,
            nodes=self.nodes_toml,
        )


def _loopback_address(name: str) -> str:
    """Return the address of a benchmark controller, such as 127.0.0.2 for "c2"."""
    return f"127.0.0.{name[1:]}"


def with_jobs(config: Config, count: int) -> Cluster:
    """Build a cluster state with `count` pending jobs, spread over 100 users.

    `_STORE_JOBS_SCRIPT` imports this function by name in other checkouts, so the name must not change.
    """
    now_s, empty = int(time.time()), Cluster(machine_version=versions.supported_range()[1])
    cluster = apply(empty, configure.build_configure_command(config, now_s=now_s, keep_changes=True)).cluster
    for number in range(count):
        spec = JobSpec(
            user_id=1000 + number % 100, group_id=100, time_limit_min=60, partitions=("debug",), submit_host="login"
        )
        script = Script(name=f"job-{number}", work_dir="/tmp", std_out=f"/tmp/out-{number}")
        cluster = apply(cluster, commands.SubmitJob(now_s=now_s, spec=spec, script=script)).cluster
    if len(cluster.jobs) != count:
        raise BenchError(f"only {len(cluster.jobs)} of {count} jobs were accepted")
    return cluster


def measure_commits(
    directory: Path, load_program: Path, rounds: int, scale: float, progress: Callable[[str], None]
) -> list[str]:
    """Measure the Raft commit rate and latency of job submissions to one and to three controllers.

    Return table lines of medians by target and client count. `scale` multiplies the number of submissions.
    """
    samples: dict[tuple[str, int], list[tuple[float, ...]]] = {}
    syncs: list[float] = []
    with (
        ControllerCluster(_make_subdirectory(directory, "one"), load_program, 1) as single,
        ControllerCluster(_make_subdirectory(directory, "three"), load_program, 3) as replicated,
    ):
        replicated.transfer_leadership("c1")
        cases = (("one member", single, "c1"), ("leader of three", replicated, "c1"), ("follower", replicated, "c2"))
        for _ in range(rounds):
            for threads, count in SUBMISSIONS_BY_THREADS.items():
                syncs.append(disk_syncs_per_second(directory))
                for label, cluster, name in cases:
                    sample = _sample_commits(cluster, name, max(threads, int(count * scale)), threads)
                    progress(f"{label}, {threads} clients: {sample[0]:.0f}/s")
                    samples.setdefault((label, threads), []).append(sample)
        if replicated.raft_status("c1")["leader"] != "c1":
            raise BenchError(f"controller c1 lost leadership during the measurement\n{replicated.log_tail()}")
    lines = [f"raw disk sync rate during the run: {min(syncs):.0f} to {max(syncs):.0f} fdatasync/s", ""]
    lines.append(f"{'':15} {'clients':>8} {'commits/s':>10} {'median ms':>10} {'p99 ms':>8} {'entries/sync':>13}")
    for (label, threads), rows in samples.items():
        rate, p50, p99, per_sync = (statistics.median(values) for values in zip(*rows, strict=True))
        lines.append(f"{label:15} {threads:>8} {rate:>10,.0f} {p50:>10.1f} {p99:>8.1f} {per_sync:>13.1f}")
    return lines


def _sample_commits(cluster: ControllerCluster, name: str, count: int, threads: int) -> tuple[float, ...]:
    """Submit jobs to one controller and return (rate, p50 ms, p99 ms, leader's entries per sync)."""
    entries, syncs = cluster.read_log_counters("c1")
    result = cluster.run_load_on(name, "submit", count, threads)
    entries_after, syncs_after = cluster.read_log_counters("c1")
    return result.per_second, result.p50_ms, result.p99_ms, (entries_after - entries) / (syncs_after - syncs)


def measure_many_jobs(directory: Path, load_program: Path, jobs: int, progress: Callable[[str], None]) -> list[str]:
    """Measure startup, memory, backup and member joins with a long queue, and return report lines."""
    with ControllerCluster(
        _make_subdirectory(directory, "many"), load_program, 1, initial_jobs=jobs, spares=2
    ) as cluster:
        progress(f"controller ready after {cluster.startup_s:.2f} s")
        lines = [
            f"a controller with {jobs:,} pending jobs:",
            f"  startup to first reply {cluster.startup_s:8.2f} s",
            f"  resident memory        {cluster.resident_kib() / 1024:8.0f} MiB",
            f"  first backup           {_time_s(lambda: _create_backup(cluster)):8.2f} s",
        ]
        for number, name in enumerate(cluster.spares, start=2):
            cluster.start_controller(name)
            progress(f"adding {name}")
            start_s = time.monotonic()
            cluster.run_flurm_on(f"cluster add {name} {_loopback_address(name)}:6816")
            lines.append(f"  member {number} added         {time.monotonic() - start_s:8.2f} s")
        operations = (
            lambda: cluster.run_load("jobs", 1),
            lambda: cluster.run_flurm_on("eval --timeout 60 'scheduler.run_cycle()'"),
            lambda: _create_backup(cluster),
        )
        joining_ms = cluster.longest_silence_ms()
        elapsed_s = _time_s(lambda: _run_concurrently(operations))
        silence_ms = cluster.longest_silence_ms()
        lines.append(f"  concurrent job listing, backup and scheduling pass: {elapsed_s:.2f} s")
        lines.append(f"  longest gap between Raft heartbeats under that load (due every 100 ms): {silence_ms} ms")
        lines.append(f"  longest gap between Raft heartbeats while adding members: {joining_ms} ms")
    return lines


def _make_subdirectory(directory: Path, name: str) -> Path:
    path = directory / name
    path.mkdir()
    return path


def _create_backup(cluster: ControllerCluster) -> None:
    """Run `flurm backup create` on the first controller, writing a new file."""
    cluster.run_flurm_on(f"backup create {cluster.directory}/backup-{time.monotonic_ns()}")


def _run_concurrently(operations: Sequence[Callable[[], object]]) -> None:
    """Run all operations in parallel and re-raise any failure, which invalidates the measurement."""
    with ThreadPoolExecutor(len(operations)) as pool:
        for future in [pool.submit(operation) for operation in operations]:
            future.result()


def _time_s(operation: Callable[[], object]) -> float:
    """Call `operation` and return the elapsed seconds."""
    start_s = time.monotonic()
    operation()
    return time.monotonic() - start_s


def measure(directory: Path, load_program: Path, quick: bool, progress: Callable[[str], None]) -> str:
    """Benchmark Raft replication and a controller with a long queue, and return a text report.

    Raises `BenchError`.
    """
    lines = measure_commits(directory, load_program, 1 if quick else 3, 0.05 if quick else 1.0, progress)
    return "\n".join([*lines, "", *measure_many_jobs(directory, load_program, 500 if quick else MANY_JOBS, progress)])

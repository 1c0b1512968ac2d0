"""Measure how quickly and how rarely leadership changes. Run as root: python -m bench.leadership

Both phases start three controllers with the default Raft timeouts and two node daemons, in a sandbox whose state is on
tmpfs. One libslurm client submits held jobs, and `sbatch` submits a short job every five seconds.

Kills: the leader is killed and restarted repeatedly. An outage is the longest gap between two acknowledgements from one
kill to the next. Each kill waits until all three controllers accept clients again. Otherwise two would be out of
service at once, and libslurm sleeps for a second if both of its backup controllers refuse it.

Starved: busy loops run on every core that the benchmark may use, so `taskset` limits them. Every new Raft term counts
as an election. The loops then keep running while a fourth controller is started and added.

The exit status is 1 if a target is missed.
"""

import argparse
import contextlib
import http.client
import itertools
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bench.load import BenchError
from flurm.config import Config
from tests.support.faults.daemons import ControlConnection
from tests.support.faults.ha_cluster import BIN_DIR, HaCluster, Submission, ha_skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR

MAX_OUTAGE_MS = 1000
MAX_ELECTIONS = 3
KILL_PAUSE_MS, STARVED_PAUSE_MS = 20, 500
"""The client's pause between submissions. An outage includes one such pause."""
TIMEOUT_S = 600
REPORT_INTERVAL_S = 30
_SHORT_JOBS = "while :; do sbatch -Q -J short -o /dev/null --wrap true; sleep 5; done"
_SLOWDOWN_PROBE = """
import time
start, cpu = time.monotonic(), time.process_time()
while time.process_time() - cpu < 0.2:
    pass
print((time.monotonic() - start) / 0.2)
"""


class SmallCluster(HaCluster):
    """A cluster whose nodes are valid even if the benchmark may use only one core."""

    node_cpus = 1


def measure_kills(cluster: HaCluster, args: argparse.Namespace) -> bool:
    """Kill the leader repeatedly, print the outages, and return whether they meet the target."""
    cluster.start_submitting(1, 86_400, KILL_PAUSE_MS)
    first_term, kills_ms = _highest_term(cluster), []
    for _ in range(args.kills):
        time.sleep(1)
        leader = cluster.wait_for_leader()
        kills_ms.append(time.monotonic() * 1000)
        cluster.kill(leader)
        time.sleep(2)
        cluster.start(leader)
        _wait_until_serving(cluster)
    end_ms = time.monotonic() * 1000
    (submissions,) = cluster.stop_submitting()
    gaps = list(itertools.pairwise(sorted([*(row.ended_ms for row in submissions if row.job_id), end_ms])))
    outages_ms = [
        round(max((later - earlier for earlier, later in gaps if start < later <= end), default=end - start))
        for start, end in itertools.pairwise([*kills_ms, end_ms])
    ]
    _report(f"outages in ms: {outages_ms}")
    _report(f"median {statistics.median(outages_ms):.0f} ms, worst {max(outages_ms)} ms (limit {MAX_OUTAGE_MS})")
    _report(f"elections: {_highest_term(cluster) - first_term} for {args.kills} kills")
    return _check_jobs(cluster, submissions) and max(outages_ms) < MAX_OUTAGE_MS


def measure_starved(cluster: HaCluster, args: argparse.Namespace) -> bool:
    """Count elections and add a controller beside busy loops, and return whether the targets are met."""
    cluster.start_submitting(1, 86_400, STARVED_PAUSE_MS)
    first_term, pids = _highest_term(cluster), [cluster.pid_of(name) for name in cluster.members]
    with _busy_loops(args.loops, pids):
        start_s, times_before = time.monotonic(), _scheduler_times(pids)
        slowdown = float(cluster.sandbox.run([sys.executable, "-Sc", _SLOWDOWN_PROBE], timeout_s=TIMEOUT_S).stdout)
        _report(f"{args.loops} busy loops on each of {len(os.sched_getaffinity(0))} cores")
        _report(f"slowdown of a computation beside the controllers: {slowdown:.1f}x (at least {args.loops / 2:g}x)")
        while (remaining_s := start_s + args.seconds - time.monotonic()) > 0:
            time.sleep(min(remaining_s, REPORT_INTERVAL_S))
            statuses = [_raft_status(cluster, name) for name in cluster.members]
            _report(
                f"after {time.monotonic() - start_s:.0f} s: "
                f"{max(status['term'] for status in statuses) - first_term} elections, "
                f"timeout factors {[status.get('timeout_factor', 1) for status in statuses]}"
            )
        _report_thread_slowdown(times_before, _scheduler_times(pids))
        is_added = _add_controller(cluster)
        elections = _highest_term(cluster) - first_term
        _report(f"elections in {time.monotonic() - start_s:.0f} s: {elections} (limit {MAX_ELECTIONS})")
    (submissions,) = cluster.stop_submitting()
    return _check_jobs(cluster, submissions) and is_added and elections <= MAX_ELECTIONS and slowdown >= args.loops / 2


def _add_controller(cluster: HaCluster) -> bool:
    """Start a fourth controller, run `flurm cluster add` once, and return whether it became a voter."""
    cluster.start("c4")
    _raft_status(cluster, "c4")
    start_s = time.monotonic()
    command = f"{BIN_DIR}/flurm cluster add c4 {cluster.addresses['c4']}:6816 --config {cluster.config_path('c1')}"
    result = cluster.sandbox.run(command, timeout_s=TIMEOUT_S)
    _report(f"cluster add: exit status {result.exit} after {time.monotonic() - start_s:.0f} s {result.stderr}")
    return result.exit == 0 and any("c4" in _raft_status(cluster, name)["voters"] for name in cluster.members)


@contextlib.contextmanager
def _busy_loops(per_core: int, controller_pids: list[int]) -> Iterator[None]:
    """Run busy loops that are pinned to the cores. Raises BenchError unless they compete with the controllers."""
    with contextlib.ExitStack() as stack:
        for core in sorted(os.sched_getaffinity(0)) * per_core:
            loop = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", "sh", "-c", "while :; do :; done"])
            stack.callback(loop.wait)
            stack.callback(loop.kill)
            if len({_scheduling_group(pid) for pid in (loop.pid, *controller_pids)}) > 1:
                raise BenchError("the busy loops and the controllers differ in session, cgroup, priority or cores")
            os.sched_setaffinity(loop.pid, {core})
        yield


def _scheduling_group(pid: int) -> tuple[object, ...]:
    """Return what processes must share to compete as equals. With autogroup scheduling, that includes the session."""
    cgroups = Path(f"/proc/{pid}/cgroup").read_text()
    return os.getsid(pid), cgroups, os.getpriority(os.PRIO_PROCESS, pid), frozenset(os.sched_getaffinity(pid))


def _scheduler_times(pids: list[int]) -> dict[Path, tuple[int, int]]:
    """Return the nanoseconds for which each thread of these processes has run and has waited for a core."""
    times = {}
    for path in (task / "schedstat" for pid in pids for task in Path(f"/proc/{pid}/task").iterdir()):
        with contextlib.suppress(OSError):  # The thread has ended, or the kernel keeps no statistics.
            running_ns, waiting_ns, _ = map(int, path.read_text().split())
            times[path] = running_ns, waiting_ns
    return times


def _report_thread_slowdown(before: dict[Path, tuple[int, int]], after: dict[Path, tuple[int, int]]) -> None:
    """Print by how much the wait for a core prolonged the work of the controllers' threads."""
    running_ns, waiting_ns = (
        sum(times[column] - before.get(path, (0, 0))[column] for path, times in after.items()) for column in (0, 1)
    )
    slowdown = f"{1 + waiting_ns / running_ns:.1f}x" if running_ns else "not reported by this kernel"
    _report(f"slowdown of the controllers' own threads: {slowdown}")


def _raft_status(cluster: HaCluster, name: str) -> dict[str, Any]:
    """Wait for a controller's own Raft status, which involves no other controller."""

    def fetch() -> Any:
        connection = ControlConnection(cluster.sandbox.host_path(f"{CLUSTER_DIR}/{name}/state/flurm.sock"))
        with contextlib.closing(connection), contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            connection.request("POST", "/control/eval", json.dumps({"source": "consensus.status()", "json": True}))
            return json.load(connection.getresponse()).get("value")
        if cluster.daemons[name].poll() is not None:
            raise BenchError(f"controller {name} has exited")
        return None

    status: dict[str, Any] = cluster.wait_until(f"{name} reports its status", fetch, TIMEOUT_S)
    return status


def _highest_term(cluster: HaCluster) -> int:
    return max(int(_raft_status(cluster, name)["term"]) for name in cluster.members)


def _wait_until_serving(cluster: HaCluster) -> None:
    _highest_term(cluster)  # This is the cheaper way to wait for a controller that is starting.
    cluster.wait_until("all controllers accept clients", lambda: all(map(cluster.is_serving, cluster.members)))


def _check_jobs(cluster: HaCluster, submissions: list[Submission]) -> bool:
    """Print the client's results, and return whether jobs were accepted and none was lost."""
    acknowledged = [row.job_id for row in submissions if row.job_id]
    completed = len(cluster.command("squeue -h -t CD -n short -o %A").split())
    lost = len(acknowledged) - len(set(acknowledged) & set(cluster.job_ids()))
    _report(
        f"submissions: {len(acknowledged)} acknowledged, {len(submissions) - len(acknowledged)} failed, {lost} lost, "
        f"slowest {max(row.ended_ms - row.started_ms for row in submissions):.0f} ms; "
        f"{completed} short jobs recently completed"
    )
    return bool(acknowledged) and not lost


def _report(line: str) -> None:
    print(f"  {line}".rstrip(), flush=True)


PHASES = {"kills": measure_kills, "starved": measure_starved}


def _run_phase(name: str, args: argparse.Namespace) -> bool:
    """Run one phase on a new cluster, keep the daemons' logs, and return whether it met its targets."""
    defaults = Config()
    with SmallCluster(
        raft_election_timeout=defaults.raft_election_timeout,
        raft_heartbeat_interval=defaults.raft_heartbeat_interval,
        max_job_count=1_000_000,
    ) as cluster:
        try:
            _wait_until_serving(cluster)
            cluster.sandbox.spawn(["bash", "-c", _SHORT_JOBS], f"{CLUSTER_DIR}/sbatch.log")
            return PHASES[name](cluster, args)
        finally:
            directory = tempfile.mkdtemp(prefix=f"flurm-leadership-{name}-")
            for path in cluster.sandbox.host_path(CLUSTER_DIR).glob("*.log"):
                shutil.copy(path, directory)
            _report(f"logs: {directory}")


def main() -> int:
    """Run the selected phases and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=PHASES, help="run one phase")
    parser.add_argument("--kills", type=int, default=20, help="leader kills (default: 20)")
    parser.add_argument("--loops", type=int, default=20, help="busy loops per core (default: 20)")
    parser.add_argument("--seconds", type=int, default=300, help="starvation before the addition (default: 300)")
    args = parser.parse_args()
    if reason := ha_skip_reason():
        parser.error(reason)
    status = 0
    for name in [args.only] if args.only else PHASES:
        print(f"{name}:", flush=True)
        try:
            has_passed = _run_phase(name, args)
        except Exception:  # The other phase is still worth running.
            traceback.print_exc()
            has_passed = False
        _report("PASSED" if has_passed else "FAILED")
        status |= not has_passed
    return status


if __name__ == "__main__":
    sys.exit(main())

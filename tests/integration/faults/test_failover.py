"""Repeated `kill -9` of the leader while clients submit through Debian's libslurm."""

import itertools
import os
import statistics
import time
from types import SimpleNamespace

import pytest

from tests.support.faults.ha_cluster import RELAXED_TIMINGS, HaCluster, Submission, ha_skip_reason
from tests.thorough import thorough_only

KILLS = int(os.environ.get("FLURM_KILLS", "2"))
"""The number of failovers. `make failover` uses 20 and checks the outage times."""
BENCHMARK_SETTINGS = (
    {"raft_election_timeout": [150, 300], "raft_heartbeat_interval": 50, "max_job_count": 1_000_000}
    if KILLS >= 20
    else {}
)
"""The documented Raft timings, which need an idle host, and room for over 100,000 jobs."""
CLIENTS = 8
EXIT_DELAY_MS = 500
"""How long after the signal a process may still have connections in its backlog."""
MAX_GAP_MS, MAX_MEDIAN_GAP_MS = 1000, 500
LIBSLURM_PAUSE_MS = 1000
"""How long libslurm sleeps before it retries the first controller after all backups refuse.

Once a client has used a backup, libslurm tries the backups first from then on.
"""
UNBOUND_SOURCE = "0.0.0.0/32"
"""The source address of a connecting socket. A rule for all sources would also stall requests in flight."""

pytestmark = [pytest.mark.slurm, pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason()))]


def longest_gap_ms(
    submissions: list[list[Submission]], window_start_ms: float, window_ms: float
) -> tuple[float, float]:
    """Return (duration, start) of the longest gap between acknowledgements that overlaps a window.

    The start is relative to the window. Clients submit throughout the window, so a gap that lasts to its end counts
    too.
    """
    ends = sorted(row.ended_ms - window_start_ms for rows in submissions for row in rows if row.job_id)
    gaps = itertools.pairwise([*ends, max(ends[-1], window_ms)])
    return max((later - earlier, earlier) for earlier, later in gaps if later > 0 and earlier < window_ms)


@pytest.mark.parametrize(
    ("ends_ms", "gap"),
    [((-9, 20, 90, 101), (70, 20)), ((-60, 40, 101), (100, -60)), ((-9, 5, 900), (895, 5)), ((-9, 5), (95, 5))],
)
def test_longest_gap_includes_gaps_crossing_window_edges(ends_ms, gap):
    assert longest_gap_ms([[SimpleNamespace(job_id=1, ended_ms=at) for at in ends_ms]], 0, 100) == gap


@thorough_only
def test_repeated_leader_kills_lose_no_acknowledged_job():
    with HaCluster(**BENCHMARK_SETTINGS) as cluster:
        cluster.start_submitting(CLIENTS, 600)
        killed_ms, windows_ms, limits_ms = [], [], []
        for _ in range(KILLS):
            leader = cluster.wait_for_leader()
            cluster.run_for(1.0)
            has_backup = any(cluster.is_serving(name) for name in cluster.members[1:] if name != leader)
            limits_ms.append(MAX_GAP_MS + (0 if has_backup else LIBSLURM_PAUSE_MS))
            killed_ms.append(time.monotonic() * 1000)
            cluster.kill(leader)
            cluster.run_for(3.0)
            cluster.start(leader)
            cluster.wait_for_leader()
            windows_ms.append(time.monotonic() * 1000 - killed_ms[-1])
        submissions = cluster.stop_submitting()
        acknowledged = [row.job_id for rows in submissions for row in rows if row.job_id]
        failed = [row for rows in submissions for row in rows if not row.job_id]
        outages = [longest_gap_ms(submissions, *window) for window in zip(killed_ms, windows_ms, strict=True)]
        gaps, gap_starts_ms = zip(*outages, strict=True)
        shortest_ms, longest_ms = (RELAXED_TIMINGS | BENCHMARK_SETTINGS)["raft_election_timeout"]
        kind = "the default" if BENCHMARK_SETTINGS else "longer than the default, which FLURM_KILLS=20 uses"
        print(f"\nelection timeout: {shortest_ms} to {longest_ms} ms ({kind})")
        print(f"{len(acknowledged)} jobs acknowledged, {len(failed)} requests failed; gaps of")
        print(f"{statistics.median(gaps):.0f} ms median, {max(gaps):.0f} ms at most: {[round(gap) for gap in gaps]}")
        print(f"which began so long after their kills: {[round(row) for row in gap_starts_ms]}")
        print(f"no backup served at these kills: {[n for n, ms in enumerate(limits_ms, 1) if ms > MAX_GAP_MS]}")
        assert len(acknowledged) == len(set(acknowledged)), "job IDs must be unique"
        cluster.wait_until("all acknowledged jobs are listed", lambda: set(acknowledged) <= set(cluster.job_ids()))
        listed = cluster.job_ids()
        assert len(listed) == len(set(listed))
        unacknowledged = set(listed) - set(acknowledged)
        assert len(unacknowledged) <= len(failed), "a request that failed made at most one job"
        for row in failed:
            nearby_kills = [at for at in killed_ms if row.started_ms - EXIT_DELAY_MS <= at <= row.ended_ms]
            assert nearby_kills, f"a request failed without a kill: {row}; killed at {killed_ms}\n{cluster.logs()}"
        if BENCHMARK_SETTINGS:
            assert statistics.median(gaps) < MAX_MEDIAN_GAP_MS
            assert all(gap < limit for gap, limit in zip(gaps, limits_ms, strict=True))


@thorough_only
def test_libslurm_pauses_before_returning_to_first_controller():
    with HaCluster() as cluster:
        cluster.kill("c1")
        cluster.wait_for_leader(("c2", "c3"), other_than="c1")
        cluster.start_submitting(1, 600)
        cluster.wait_until("the program has found a backup", cluster.job_ids)
        cluster.start("c1")
        cluster.wait_until("c1 serves", lambda: cluster.is_serving("c1"))
        for name in ("c2", "c3"):  # the kernel refuses clients, while the controllers keep quorum
            address = cluster.addresses[name]
            cluster.command(f"ip rule add pref 0 from {UNBOUND_SOURCE} to {address} ipproto tcp dport 6817 prohibit")
        cluster.command("ip rule add pref 1 lookup local; ip rule del pref 0 lookup local")
        refused_ms = time.monotonic() * 1000
        cluster.run_for(4.0)
        gap_ms, _ = longest_gap_ms(cluster.stop_submitting(), refused_ms - 1000, 5000)
        assert LIBSLURM_PAUSE_MS <= gap_ms < 3 * LIBSLURM_PAUSE_MS

"""kill -9 of the leading controller, again and again, while clients submit through Debian's libslurm."""

from __future__ import annotations

import itertools
import os
import statistics
import time
from types import SimpleNamespace

import pytest

from tests.faults.controllers import Controllers, Request, why_not
from tests.thorough import thorough_only

KILLS = int(os.environ.get("FLURM_KILLS", "2"))
"""`make failover` kills twenty times, and measures."""
MEASURED = (
    {"raft_election_timeout": [150, 300], "raft_heartbeat_interval": 50, "max_job_count": 1_000_000}
    if KILLS >= 20
    else {}
)
"""The documented timings, for a quiet machine; over a hundred thousand jobs may come."""
CLIENTS = 8
DYING_MS = 500
"""So long after the signal a process may still have connections in its backlog."""
LONGEST_GAP_MS = 1000
PAUSE_MS = 1000
"""A program that libslurm has once led to a backup begins with the backups from then on. Where all of them refuse it,
it sleeps so long before it asks the first controller again."""
UNCONNECTED = "0.0.0.0/32"
"""The source of a socket as it connects. A rule for all sources would also stall a request that is under way."""

pytestmark = [pytest.mark.slurm, pytest.mark.skipif(why_not() is not None, reason=str(why_not()))]


def longest_gap_ms(seen: list[list[Request]], around_ms: float, window_ms: float) -> tuple[float, float]:
    """The longest time without an acknowledgement that reaches into a window after a moment, and how long after that
    it began. Clients go on for the whole window: a silence that lasts to their end counts too."""
    ends = sorted(each.ended_ms - around_ms for rows in seen for each in rows if each.job_id)
    silences = itertools.pairwise([*ends, max(ends[-1], window_ms)])
    return max((later - earlier, earlier) for earlier, later in silences if later > 0 and earlier < window_ms)


@pytest.mark.parametrize(
    ("ends_ms", "gap"),
    [((-9, 20, 90, 101), (70, 20)), ((-60, 40, 101), (100, -60)), ((-9, 5, 900), (895, 5)), ((-9, 5), (95, 5))],
)
def test_a_gap_counts_wherever_it_begins_and_ends(ends_ms, gap):
    assert longest_gap_ms([[SimpleNamespace(job_id=1, ended_ms=at) for at in ends_ms]], 0, 100) == gap


def test_the_leader_is_killed_again_and_again_and_no_acknowledged_job_is_lost():
    with Controllers(**MEASURED) as cluster:
        cluster.begin_submitting(CLIENTS, 600)
        killed_ms, windows_ms, limits_ms = [], [], []
        for _ in range(KILLS):
            leader = cluster.await_leader()
            cluster.let_pass(1.0)
            has_backup = any(cluster.serves(name) for name in cluster.members[1:] if name != leader)
            limits_ms.append(LONGEST_GAP_MS + (0 if has_backup else PAUSE_MS))
            killed_ms.append(time.monotonic() * 1000)
            cluster.kill(leader)
            cluster.let_pass(3.0)
            cluster.start(leader)
            cluster.await_leader()
            windows_ms.append(time.monotonic() * 1000 - killed_ms[-1])
        seen = cluster.end_submitting()
        acknowledged = [each.job_id for rows in seen for each in rows if each.job_id]
        failed = [each for rows in seen for each in rows if not each.job_id]
        found = [longest_gap_ms(seen, *window) for window in zip(killed_ms, windows_ms, strict=True)]
        gaps, began_ms = zip(*found, strict=True)
        print(f"\n{len(acknowledged)} jobs acknowledged, {len(failed)} requests failed; gaps of")
        print(f"{statistics.median(gaps):.0f} ms median, {max(gaps):.0f} ms at most: {[round(gap) for gap in gaps]}")
        print(f"which began so long after their kills: {[round(each) for each in began_ms]}")
        print(f"no backup served at these kills: {[n for n, ms in enumerate(limits_ms, 1) if ms > LONGEST_GAP_MS]}")
        assert len(acknowledged) == len(set(acknowledged)), "no id is given twice"
        cluster.await_that("all acknowledged jobs are listed", lambda: set(acknowledged) <= set(cluster.job_ids()))
        listed = cluster.job_ids()
        assert len(listed) == len(set(listed))
        unacknowledged = set(listed) - set(acknowledged)
        assert len(unacknowledged) <= len(failed), "a request that failed made at most one job"
        for each in failed:
            near = [at for at in killed_ms if each.began_ms - DYING_MS <= at <= each.ended_ms]
            assert near, f"a request failed without a kill: {each}; killed at {killed_ms}\n{cluster.logs()}"
        if MEASURED:
            assert all(gap < limit for gap, limit in zip(gaps, limits_ms, strict=True))


@thorough_only
def test_a_program_that_went_to_a_backup_pauses_where_only_the_first_controller_serves():
    with Controllers() as cluster:
        cluster.kill("c1")
        cluster.await_leader(("c2", "c3"), but="c1")
        cluster.begin_submitting(1, 600)
        cluster.await_that("the program has found a backup", cluster.job_ids)
        cluster.start("c1")
        cluster.await_that("c1 serves", lambda: cluster.serves("c1"))
        for name in ("c2", "c3"):  # refused by the kernel, and the controllers keep their majority
            to = cluster.addresses[name]
            cluster.command(f"ip rule add pref 0 from {UNCONNECTED} to {to} ipproto tcp dport 6817 prohibit")
        cluster.command("ip rule add pref 1 lookup local; ip rule del pref 0 lookup local")
        refused_ms = time.monotonic() * 1000
        cluster.let_pass(4.0)
        gap_ms, _ = longest_gap_ms(cluster.end_submitting(), refused_ms - 1000, 5000)
        assert PAUSE_MS <= gap_ms < 3 * PAUSE_MS

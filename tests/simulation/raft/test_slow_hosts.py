"""Leadership in the Raft simulator when members are starved of CPU, have slow disks or crash repeatedly."""

import random
import statistics

import msgspec
import pytest

from flurm.raft import backoff
from flurm.raft.records import Role
from flurm.simulation import raft_world
from flurm.simulation.faults import Fault, FaultKind, Plan
from tests.thorough import THOROUGH

VOTERS = ("a", "b", "c")
SEEDS = range(10 if THOROUGH else 2)
STARVED_MS = 300_000 if THOROUGH else 60_000


def plan_with(seed, faults, **fields):
    return Plan(seed, VOTERS, (), tuple(faults), proposal_every_ms=200, clock_drift_bound=0.1, **fields)


def starvation(seed, duration_ms):
    """Yield pauses of 150 ms on average, and at times of over a second, that take most of each member's time."""
    rng = random.Random(seed)
    for name in VOTERS:
        at_ms = 1000
        while (until_ms := at_ms + int(rng.expovariate(1 / 150))) < duration_ms:
            yield Fault(FaultKind.PAUSE, at_ms, until_ms, (name,))
            at_ms = until_ms + rng.randint(5, 30)


@pytest.mark.parametrize("seed", SEEDS)
def test_starved_members_hold_few_elections(seed):
    outcome = raft_world.run(plan_with(seed, starvation(seed, STARVED_MS)))
    assert not outcome.problem and outcome.elections <= 3 and outcome.acknowledged > 100


def test_starved_members_without_backoff_hold_many_elections(monkeypatch):
    monkeypatch.setattr(backoff, "GROWTH", 1)
    assert raft_world.run(plan_with(0, starvation(0, 60_000))).elections > 3


@pytest.mark.parametrize("seed", SEEDS)
def test_leader_is_elected_although_votes_take_longer_than_the_timeout(seed, monkeypatch):
    monkeypatch.setattr(raft_world, "TIMING", msgspec.structs.replace(raft_world.TIMING, min_probe_timeout_ms=3000))
    world = raft_world.RaftWorld(plan_with(seed, (), sync_ms=(200, 250), duration_ms=20_000))
    monkeypatch.setattr(world, "_has_recovered", lambda: world.acknowledged > 20)
    world.run()


@pytest.mark.parametrize("starved_ms", [0, 10_000])
@pytest.mark.parametrize("seed", SEEDS)
def test_twenty_crashes_in_a_row_do_not_slow_down_failover(seed, starved_ms):
    times_ms = [starved_ms + 1500 * number for number in range(1, 21)]
    crashes = [Fault(FaultKind.CRASH, at_ms, at_ms + 1000, ("a",), leader=True) for at_ms in times_ms]
    world = raft_world.RaftWorld(plan_with(seed, [*starvation(seed, starved_ms), *crashes]))
    outages_ms = dict.fromkeys(times_ms, 0)

    def sample(crash_ms):
        servers = [member.server for member in world.members.values() if member.server]
        outages_ms[crash_ms] += 10 * all(server.role is not Role.LEADER for server in servers)
        for server in servers:
            server.state_lags = False  # The simulator would set this for good on every second start.

    for at_ms in times_ms:
        for offset_ms in range(5, 1500, 10):
            world.call_later(at_ms + offset_ms, lambda at_ms=at_ms: sample(at_ms))
    world.run()
    assert 100 < statistics.median(outages_ms.values()) < 250 and max(outages_ms.values()) < 1000

"""Fault plans for the Raft simulation.

A plan is plain data generated from a seed, so any fault can be removed to see whether a failure depends on it. Times
are virtual milliseconds since the start of the run.
"""

import enum
import random

import msgspec


class FaultKind(enum.Enum):
    """The failures and badly timed operations that the Raft simulation can inject.

    `CUT` blocks one direction of a link. `OVERTAKE` gradually isolates the leader, so that another one is elected
    without its knowledge.
    """

    CRASH = "crash"
    PAUSE = "pause"
    PARTITION = "partition"
    CUT = "cut"
    LOSS = "loss"
    DELAY = "delay"
    DUPLICATE = "duplicate"
    DISK_FULL = "disk_full"
    DISK_SLOW = "disk_slow"
    DISK_BROKEN = "disk_broken"
    DISK_WIPE = "disk_wipe"
    DISK_TAIL = "disk_tail"
    DRIFT = "drift"
    SNAPSHOT = "snapshot"
    TRANSFER = "transfer"
    CAMPAIGN = "campaign"
    MEMBERSHIP = "membership"
    OVERTAKE = "overtake"


class Fault(msgspec.Struct, frozen=True):
    """One fault, which lasts from `at_ms` to `until_ms`.

    `members` are its targets: one side of a partition, the sender and receiver of a one-way cut, or the voters of a
    membership change (whose learners are `others`). If `leader` is set, the target is the current leader instead.
    Depending on the kind, `amount` is a probability, a factor or a number of milliseconds.
    """

    kind: FaultKind
    at_ms: int
    until_ms: int
    members: tuple[str, ...] = ()
    others: tuple[str, ...] = ()
    amount: float = 0.0
    leader: bool = False


class Plan(msgspec.Struct, frozen=True):
    """The input of one Raft simulation: initial voters, spares that may join, client load and faults."""

    seed: int
    voters: tuple[str, ...]
    spares: tuple[str, ...]
    faults: tuple[Fault, ...]
    duration_ms: int = 2_000
    proposal_every_ms: float = 20.0
    delay_ms: tuple[float, float] = (0.2, 2.0)
    sync_ms: tuple[float, float] = (0.3, 3.0)
    snapshot_every: int = 1_000
    kept_entries: int = 10
    clock_drift_bound: float | None = None
    """The maximum clock drift that members assume. None disables leader leases."""
    places_voters: bool = False
    """Whether the leaders choose the members (`placement_world`)."""

    @property
    def all_members(self) -> tuple[str, ...]:
        """The initial voters and the spare members."""
        return self.voters + self.spares


CLOCK_RATES = (0.7, 0.9, 1.1, 1.5)
"""Speeds of drifting clocks, relative to true time."""
DRIFT_BOUND = 0.54
"""A drift bound that holds for any two of `CLOCK_RATES`, because 0.7 > (1 - 0.54) * 1.5."""
_MEMBER_NAMES = "abcdefg"
_CLUSTER_SIZES = (3, 3, 3, 3, 3, 5, 5, 5, 4, 2, 1)
_FAULT_WEIGHTS = {
    FaultKind.CRASH: 8,
    FaultKind.PAUSE: 2,
    FaultKind.PARTITION: 6,
    FaultKind.CUT: 3,
    FaultKind.LOSS: 2,
    FaultKind.DELAY: 2,
    FaultKind.DUPLICATE: 1,
    FaultKind.DISK_FULL: 2,
    FaultKind.DISK_SLOW: 3,
    FaultKind.DISK_BROKEN: 1,
    FaultKind.DRIFT: 1,
    FaultKind.SNAPSHOT: 2,
    FaultKind.TRANSFER: 2,
    FaultKind.CAMPAIGN: 3,
    FaultKind.MEMBERSHIP: 3,
}


def generate_plan(seed: int) -> Plan:
    """Derive a Raft simulation's cluster size, timing, client load and faults from a random seed."""
    rng = random.Random(f"plan/{seed}")
    size = rng.choice(_CLUSTER_SIZES)
    voters = tuple(_MEMBER_NAMES[:size])
    spares = tuple(_MEMBER_NAMES[size : size + rng.choice((0, 0, 1, 2))])
    duration_ms = rng.choice((1_000, 2_000, 3_000))
    count = rng.randint(3, 6 * duration_ms // 1_000)
    faults = [_random_fault(rng, voters, spares, duration_ms) for _ in range(count)]
    for _ in range(rng.choice((0, 1, 5, 20)) if size > 2 else 0):
        faults += _contested_election_faults(rng, voters, duration_ms)
    for _ in range(rng.choice((0, 0, 1, 4)) if size > 2 else 0):
        faults += _partitioned_membership_faults(rng, voters + spares, duration_ms)
    use_leases = rng.random() < 0.3
    for _ in range(rng.choice((2, 4, 8)) if use_leases and size > 2 else 0):
        faults += _stale_lease_faults(rng, voters, duration_ms)
    busy = use_leases or rng.random() < 0.3
    delay_ms = (5.0, 60.0) if rng.random() < 0.15 else (0.2, rng.choice((1.0, 5.0, 20.0)))
    return Plan(
        seed=seed,
        voters=voters,
        spares=spares,
        faults=tuple(sorted(faults, key=lambda fault: fault.at_ms)),
        duration_ms=duration_ms,
        proposal_every_ms=5.0 if busy else 25.0,
        delay_ms=delay_ms,
        sync_ms=(0.3, rng.choice((1.0, 3.0, 15.0))),
        snapshot_every=rng.choice((5, 20, 50, 1_000)),
        kept_entries=rng.choice((0, 3, 30)),
        clock_drift_bound=DRIFT_BOUND if use_leases else None,
    )


def generate_placement_plan(seed: int) -> Plan:
    """Derive a plan for two to five automatic hosts, with outages that are long enough for a voter to be replaced."""
    rng = random.Random(f"placement/{seed}")
    first, *others = hosts = tuple(_MEMBER_NAMES[: rng.choice((2, 3, 4, 4, 4, 5))])
    duration_ms = 5_000
    faults = [_random_fault(rng, (first,), tuple(others), duration_ms) for _ in range(rng.randint(3, 15))]
    for _ in range(rng.randint(1, 4)):
        at_ms, kind = rng.randint(0, duration_ms), rng.choice((FaultKind.CRASH, FaultKind.PARTITION, FaultKind.PAUSE))
        faults.append(Fault(kind, at_ms, at_ms + rng.randint(700, 1_800), (rng.choice(hosts),)))
    return Plan(
        seed=seed,
        voters=(first,),
        spares=tuple(others),
        faults=tuple(sorted(faults, key=lambda fault: fault.at_ms)),
        duration_ms=duration_ms,
        proposal_every_ms=50.0,
        delay_ms=(0.2, rng.choice((1.0, 20.0))),
        snapshot_every=rng.choice((5, 50, 1_000)),
        kept_entries=rng.choice((0, 3, 30)),
        places_voters=True,
    )


def with_disk_wipes(plan: Plan, kind: FaultKind = FaultKind.DISK_WIPE) -> Plan:
    """Return a Raft simulation plan with added faults that replace members' disks with empty ones.

    Some wipes are timed so that a vote by the wiped member would lose entries. With the `kind` DISK_TAIL, the faults
    damage only the end of the log.
    """
    rng = random.Random(f"wipes/{plan.seed}")
    faults = list(plan.faults)
    for _ in range(rng.randint(2, 6)):
        at_ms = rng.randint(400, plan.duration_ms + 2_000)
        restart_ms = at_ms + rng.choice((1, 20, 300))
        victim, *others = rng.sample(plan.voters, len(plan.voters))
        faults.append(Fault(kind, at_ms, restart_ms, (victim,)))
        if rng.random() < 0.5:
            # The member restarts while it is catching up.
            crash_ms = restart_ms + rng.randint(10, 200)
            faults.append(Fault(FaultKind.CRASH, crash_ms, crash_ms + 5, (victim,)))
        if rng.random() < 0.7 and len(others) > 1:
            # A minority misses entries or an election, and then forms a majority with the wiped member.
            stale = tuple(others[: len(others) // 2])
            split_ms = at_ms + rng.choice((0, 0, 60, 120))
            faults += [
                Fault(FaultKind.PARTITION, at_ms - rng.choice((100, 300)), at_ms, stale),
                Fault(FaultKind.CAMPAIGN, at_ms - 80, at_ms, (others[-1],)),
                Fault(FaultKind.PARTITION, split_ms, split_ms + rng.choice((600, 2_000)), (victim, *stale)),
            ]
    return msgspec.structs.replace(plan, faults=tuple(sorted(faults, key=lambda fault: fault.at_ms)))


def _random_fault(rng: random.Random, voters: tuple[str, ...], spares: tuple[str, ...], duration_ms: int) -> Fault:
    """Return a Raft simulation fault of random kind, target and length, starting within `duration_ms`.

    `spares` are the members that are not initially voters.
    """
    all_members = voters + spares
    kind = rng.choices(list(_FAULT_WEIGHTS), list(_FAULT_WEIGHTS.values()))[0]
    at_ms = rng.randint(0, duration_ms)
    until_ms = at_ms + int(rng.triangular(5, 1_200, 150) if rng.random() < 0.8 else rng.triangular(1, 30, 5))
    target = (rng.choice(all_members),)
    leader = rng.random() < 0.5
    match kind:
        case FaultKind.PARTITION:
            side = tuple(sorted(rng.sample(all_members, rng.randint(1, max(1, len(all_members) - 1)))))
            return Fault(kind, at_ms, until_ms, side)
        case FaultKind.CUT if len(all_members) > 1:
            return Fault(kind, at_ms, until_ms, tuple(rng.sample(all_members, 2)))
        case FaultKind.LOSS | FaultKind.DUPLICATE:
            return Fault(kind, at_ms, until_ms, amount=rng.choice((0.05, 0.2, 0.5)))
        case FaultKind.DELAY:
            return Fault(kind, at_ms, until_ms, amount=rng.choice((30.0, 150.0, 400.0)))
        case FaultKind.DISK_SLOW:
            return Fault(kind, at_ms, until_ms, target, amount=rng.choice((20.0, 100.0, 500.0)), leader=leader)
        case FaultKind.DRIFT:
            return Fault(kind, at_ms, until_ms, target, amount=rng.choice(CLOCK_RATES))
        case FaultKind.MEMBERSHIP:
            names = rng.sample(all_members, len(all_members))
            size = rng.randint(1, len(names))
            learners = names[size:] if rng.random() < 0.3 else []
            return Fault(kind, at_ms, until_ms, tuple(names[:size]), tuple(learners))
    return Fault(kind, at_ms, until_ms, target, leader=leader and kind is not FaultKind.CAMPAIGN)


def _contested_election_faults(rng: random.Random, voters: tuple[str, ...], duration_ms: int) -> list[Fault]:
    """Return faults that make a voter crash during a contested election.

    Two candidates campaign in the same term and cannot reach each other. A third member crashes while it votes, and
    after its restart it may be cut off from the candidate it voted for. Independent random faults rarely produce this
    scenario.
    """
    candidate, rival, voter = rng.sample(voters, 3)
    at_ms = rng.randint(0, duration_ms)
    crash_ms = at_ms + rng.randint(1, 25)
    faults = [
        Fault(FaultKind.CAMPAIGN, at_ms, at_ms, (candidate,)),
        Fault(FaultKind.CAMPAIGN, at_ms + rng.randint(0, 3), at_ms, (rival,)),
        Fault(FaultKind.CRASH, crash_ms, crash_ms + rng.randint(1, 10), (voter,)),
        Fault(FaultKind.CUT, at_ms, at_ms + rng.randint(50, 200), (candidate, rival)),
        Fault(FaultKind.CUT, at_ms, at_ms + rng.randint(50, 200), (rival, candidate)),
    ]
    if rng.random() < 0.5:
        faults.append(Fault(FaultKind.CUT, crash_ms, crash_ms + rng.randint(100, 300), (candidate, voter)))
    if rng.random() < 0.5:
        faults.append(Fault(FaultKind.DISK_SLOW, at_ms, crash_ms + 1, (voter,), amount=40.0))
    return faults


def _stale_lease_faults(rng: random.Random, voters: tuple[str, ...], duration_ms: int) -> list[Fault]:
    """Return faults that isolate the leader at the worst moment for lease-based reads.

    Either the followers that just acknowledged it restart, or it was about to transfer leadership, or a member
    campaigns immediately. Usually the leader's clock also runs slow while the others run fast.
    """
    at_ms = rng.randint(200, duration_ms)
    isolated_ms, until_ms = at_ms + 300, at_ms + 600
    scenario = rng.choice(("restart", "restart", "restart", "transfer", "transfer", "campaign"))
    downtime_ms = rng.choice((1.0, 5.0)) if scenario == "restart" else 0.0
    faults = [Fault(FaultKind.OVERTAKE, at_ms, until_ms, (voters[0],), amount=downtime_ms, leader=True)]
    if rng.random() < 0.8:
        faults += [Fault(FaultKind.DRIFT, at_ms, until_ms, (name,), amount=max(CLOCK_RATES)) for name in voters]
        faults.append(Fault(FaultKind.DRIFT, at_ms + 1, until_ms, (voters[0],), amount=min(CLOCK_RATES), leader=True))
    if scenario == "transfer":
        transfer_ms = isolated_ms - rng.randint(1, 5)
        faults.append(Fault(FaultKind.TRANSFER, transfer_ms, transfer_ms, (voters[0],), leader=True))
    if scenario == "campaign":
        campaign_ms = isolated_ms + rng.randint(0, 30)
        faults.append(Fault(FaultKind.CAMPAIGN, campaign_ms, campaign_ms, (rng.choice(voters),)))
    return faults


def _partitioned_membership_faults(rng: random.Random, all_members: tuple[str, ...], duration_ms: int) -> list[Fault]:
    """Return faults that partition the network during a membership change.

    A member on each side then campaigns, to provoke two disjoint majorities.
    """
    at_ms = rng.randint(0, duration_ms)
    split_ms = at_ms + rng.randint(0, 60)
    healed_ms = split_ms + rng.randint(200, 800)
    names = rng.sample(all_members, len(all_members))
    side = names[: rng.randint(1, len(names) - 1)]
    other_side = names[len(side) :]
    new_voters = rng.sample(all_members, rng.randint(1, len(all_members)))
    return [
        Fault(FaultKind.MEMBERSHIP, at_ms, at_ms, tuple(new_voters)),
        Fault(FaultKind.PARTITION, split_ms, healed_ms, tuple(sorted(side))),
        Fault(FaultKind.CAMPAIGN, split_ms + rng.randint(1, 150), split_ms, (rng.choice(side),)),
        Fault(FaultKind.CAMPAIGN, split_ms + rng.randint(1, 150), split_ms, (rng.choice(other_side),)),
    ]

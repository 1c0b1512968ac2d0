"""Fault plans for the cluster simulation.

A plan lists faults with their start time, target and duration. It is plain data generated from a seed, so a run can be
saved and repeated. `shrink.shrink` removes the faults that a failure does not depend on.
"""

import random
from collections.abc import Sequence

import msgspec

FAULT_WEIGHTS = {
    "power": 6, "kill": 4, "isolate": 5, "cut": 4, "split": 3, "lossy": 3, "late": 2, "slow_disk": 2, "full_disk": 2,
    "failing_sync": 2, "clock_jump": 2, "transfer": 3, "campaign": 2, "node_power": 4, "node_daemon": 3,
    "node_cut": 3, "flip": 1, "process": 4, "blackout": 4, "laggard": 4,
    "rivals": 3,
}  # fmt: skip
"""The fault kinds and their relative frequencies."""
SITE_FAULT_KINDS = ("database", "history_gap", "leader_node_cut", "wipe", "wipe_laggard", "membership", "log_tail")
"""The fault kinds that only a simulated site has."""
_CLUSTER_WIDE_KINDS = ("split", "lossy", "late", "blackout", "rivals")
"""Fault kinds that need no target."""
NODES = ("n1", "n2", "n3", "n4")
KILLABLE_ACTORS = (
    "flurm_consensus", "flurm_state_manager", "flurm_job_manager", "flurm_node_manager", "flurm_queue_manager",
    "flurm_scheduler_engine", "flurm_node_agent", "flurm_config_proposer", "flurm_hook_runner", "flurm_lease_manager",
)  # fmt: skip
READ_REPLICA_ACTORS = ("flurm_read_replica", "flurm_replica_feeder")
"""Further actors that are killed in a simulated site."""


class Fault(msgspec.Struct, frozen=True, omit_defaults=True):
    """One fault, which starts at `at_s` and lasts `for_s` seconds.

    `other` names a second controller or an actor. The meaning of `amount` depends on the kind. `steps` delays the fault
    by that many steps of the simulation scheduler.
    """

    at_s: float
    kind: str
    target: str = ""
    other: str = ""
    for_s: float = 0.0
    amount: float = 0.0
    steps: int = 0


class Plan(msgspec.Struct, frozen=True):
    """The input of one cluster simulation: seed, cluster size, duration, faults and optional features."""

    seed: int
    controllers: int = 3
    seconds: float = 300.0
    faults: tuple[Fault, ...] = ()
    programs: bool = False
    """Whether PrologSlurmctld and EpilogSlurmctld are configured."""
    steps: bool = False
    """Whether simulated srun clients create job steps."""
    on_demand: bool = False
    """Whether the nodes are cloud nodes that are powered up only when jobs need them."""
    site: bool = False
    """Whether accounting and the other features of `flurm.simulation.tree.site` are in use."""
    shared_database: bool = False
    """Whether the site's controllers share one accounting database instead of keeping a copy each."""
    fenced: bool = False
    """Whether all jobs use --fence (`flurm.simulation.tree.fencing`)."""

    def encode(self) -> str:
        """Return the cluster simulation's settings and faults as formatted JSON, for a later replay."""
        return msgspec.json.format(msgspec.json.encode(self)).decode()

    @staticmethod
    def decode(text: str | bytes) -> Plan:
        """Parse a cluster simulation's settings and faults from JSON.

        Raises `msgspec.DecodeError` for invalid input, including an unknown fault kind or target.
        """
        plan = msgspec.json.decode(text, type=Plan)
        if plan.controllers < 1:
            raise msgspec.ValidationError(f"cannot simulate {plan.controllers} controllers: expected 1 or more")
        for fault in plan.faults:
            if fault.kind in SITE_FAULT_KINDS and not plan.site:
                raise msgspec.ValidationError(f'fault {fault.kind} requires "site": true')
            _validate_fault(fault, controller_names(plan.controllers))
        return plan


def _validate_fault(fault: Fault, controllers: Sequence[str]) -> None:
    """Raise `msgspec.ValidationError` if a simulated fault has an unknown kind or an invalid target."""
    if fault.kind not in (kinds := (*FAULT_WEIGHTS, *SITE_FAULT_KINDS)):
        raise msgspec.ValidationError(f"unknown fault kind {fault.kind!r}; valid kinds are {', '.join(sorted(kinds))}")
    targets = _valid_targets(fault.kind, controllers)
    if fault.target not in targets and (fault.target or fault.kind not in _CLUSTER_WIDE_KINDS):
        raise msgspec.ValidationError(
            f"the target of fault {fault.kind} must be one of {', '.join(targets)}, not {fault.target!r}"
        )


def _valid_targets(kind: str, controllers: Sequence[str]) -> Sequence[str]:
    """Return the hosts a fault kind can target: compute nodes for "node..." kinds, else controllers."""
    return NODES if kind.startswith("node") else controllers


def controller_names(count: int) -> list[str]:
    """Return the names of `count` simulated controllers: c1, c2 and so on."""
    return [f"c{number}" for number in range(1, count + 1)]


def generate_plan(
    seed: int, controllers: int = 3, seconds: float = 300.0, kinds: Sequence[str] = tuple(FAULT_WEIGHTS)
) -> Plan:
    """Generate a cluster simulation's fault schedule from a seed, using some of the fault `kinds`.

    No fault starts in the last 20 seconds, to allow recovery.
    """
    rng = random.Random(f"plan/{seed}")
    names = controller_names(controllers)
    mean_interval_s = rng.choice((5.0, 10.0, 20.0))
    selected_kinds = rng.sample(list(kinds), min(len(kinds), rng.randint(3, 8)))
    weights = [FAULT_WEIGHTS[kind] for kind in selected_kinds]
    faults, at_s = [], 3.0
    while (at_s := at_s + rng.expovariate(1 / mean_interval_s)) < seconds - 20:
        faults.append(_random_fault(rng, rng.choices(selected_kinds, weights)[0], at_s, names))
    programs = random.Random(f"programs/{seed}").random() < 0.5
    return Plan(seed, controllers, seconds, tuple(faults), programs)


def generate_site_plan(seed: int, controllers: int = 3, seconds: float = 300.0) -> Plan:
    """Generate the fault schedule of a simulated site from a seed.

    The site's own faults last long enough for nodes to time out and for the log to be compacted. The basic faults
    overlap them at a rate that depends on the seed.
    """
    rng = random.Random(f"site/{seed}")
    names = controller_names(controllers)
    faults, at_s = [], rng.uniform(4, 10)
    while at_s < seconds - 10:
        fault = _random_fault(rng, rng.choice(SITE_FAULT_KINDS), at_s, names)
        faults.append(msgspec.structs.replace(fault, for_s=round(rng.uniform(6, 16), 3)))
        at_s += rng.uniform(1, 20)
    mean_interval_s, at_s = rng.choice((4.0, 8.0, 20.0)), 3.0
    while (at_s := at_s + rng.expovariate(1 / mean_interval_s)) < seconds - 6:
        faults.append(_random_fault(rng, rng.choices([*FAULT_WEIGHTS], [*FAULT_WEIGHTS.values()])[0], at_s, names))
    kills = random.Random(f"replica/{seed}")
    for _ in range(int(kills.random() * seconds / 10)):
        fault = _random_fault(kills, "process", kills.uniform(3, seconds - 6), names)
        faults.append(msgspec.structs.replace(fault, other=kills.choice(READ_REPLICA_ACTORS)))
    faults.sort(key=lambda fault: fault.at_s)
    programs, shared_database = rng.random() < 0.2, rng.random() < 0.5
    return Plan(seed, controllers, seconds, tuple(faults), programs, site=True, shared_database=shared_database)


def _random_fault(rng: random.Random, kind: str, at_s: float, controllers: Sequence[str]) -> Fault:
    """Return a fault of the given kind and start time, with a random target, duration and strength."""
    target = rng.choice(_valid_targets(kind, controllers))
    other = rng.choice([name for name in controllers if name != target])
    return Fault(
        at_s=round(at_s, 3),
        kind=kind,
        target=target,
        other=rng.choice(KILLABLE_ACTORS) if kind == "process" else other,
        for_s=round(min(rng.choice((0.2, 1.0, 3.0, 10.0, 30.0)) * rng.uniform(0.5, 1.5), 40), 3),
        amount=round(rng.random(), 3),
        steps=rng.randrange(60) if rng.random() < 0.7 else 0,
    )

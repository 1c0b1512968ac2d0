"""The jobs and node faults of one benchmark run, as a pure function of its seed and duration."""

import itertools
import random
from typing import NamedTuple

TICK_S = 0.5
"""The unit of work in payload.sh."""

WORK_NODES = tuple(f"w{number}" for number in range(1, 7))
PROBE_NODES = {"batch": ("b1", "b2", "b3"), "other": ("o1", "o2", "o3")}
"""The partitions in which a two-node job loses its batch host or its other node, while the third node is free."""

OUTAGE_S = {"power loss": 60, "reboot": 5, "partition": 40}
FAULT_INTERVAL_S = 30
SAMPLES = 5


class Job(NamedTuple):
    """One submission. Only the tasks of an array need the data file."""

    name: str
    nodes: int
    ticks: int
    user: str = "alice"
    array_size: int = 0


class Fault(NamedTuple):
    """An outage of one node. `kind` is a key of `OUTAGE_S`."""

    start_s: float
    kind: str
    node: str

    @property
    def end_s(self) -> float:
        return self.start_s + OUTAGE_S[self.kind]


class Plan(NamedTuple):
    """The jobs and faults of all sides. `probe_delays_s` is how long each probe job runs before it loses a node."""

    seconds: int
    jobs: list[Job]
    faults: list[Fault]
    node_without_data: str
    probe_delays_s: dict[str, list[float]]


def make_plan(seed: int, seconds: int) -> Plan:
    """Return a plan with enough work to keep the nodes busy for `seconds`, even without faults."""
    rng = random.Random(seed)
    delays_s = {partition: [rng.uniform(2, 7) for _ in range(SAMPLES)] for partition in PROBE_NODES}
    return Plan(seconds, _make_jobs(rng, seconds), _make_faults(rng, seconds), rng.choice(WORK_NODES), delays_s)


def node_time_s(jobs: list[Job]) -> float:
    """Return the node time that the jobs need without faults."""
    return TICK_S * sum(job.nodes * job.ticks * (job.array_size or 1) for job in jobs)


def _make_jobs(rng: random.Random, seconds: int) -> list[Job]:
    array = Job("array", nodes=1, ticks=16, array_size=seconds * 2 // 15)
    jobs: list[Job] = []
    for number, nodes in enumerate(itertools.cycle((2, 1, 1))):
        if node_time_s([array, *jobs]) >= len(WORK_NODES) * seconds:
            break
        jobs.append(Job(f"job{number}", nodes, rng.randint(60, 100), "bob"))
    jobs.insert(len(jobs) // 4, array)
    return jobs


def _make_faults(rng: random.Random, seconds: int) -> list[Fault]:
    kinds = list(itertools.islice(itertools.cycle(OUTAGE_S), seconds // FAULT_INTERVAL_S - 1))
    rng.shuffle(kinds)
    faults: list[Fault] = []
    for number, kind in enumerate(kinds):
        start_s = number * FAULT_INTERVAL_S + rng.uniform(10, FAULT_INTERVAL_S)
        recent = {fault.node for fault in faults if fault.end_s + FAULT_INTERVAL_S > start_s}
        faults.append(Fault(start_s, kind, rng.choice([node for node in WORK_NODES if node not in recent])))
    return faults

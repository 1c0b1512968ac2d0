"""Binding of tasks to CPUs (`--cpu-bind`), matching the observed behaviour of task/affinity.

By default, tasks get their own threads, cores or sockets if the step has exactly as many as they need. Otherwise all
tasks share all of the step's CPUs. CPUs are identified by their Linux numbers.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import cycle, islice
from typing import NamedTuple

import msgspec

from protocol.constants import CpuBindType, TaskDistribution

_MAX_CPUS = 1 << 16
_BIND_TYPE_NAMES = {"MAP ": "map_cpu:", "MASK": "mask_cpu:", "RANK": "rank", "NONE": "none"}
_BIND_TYPE_NAMES |= {"LDMAP ": "map_ldom:", "LDMASK": "mask_ldom:", "LDRANK": "rank_ldom"}
_KINDS = {CpuBindType[kind.strip()]: kind for kind in _BIND_TYPE_NAMES}
_SOCKET_DISTRIBUTION_MASK = 0xF0


class CpuBindError(Exception):
    """A requested binding is invalid for the step's CPUs. srun prints the message."""


class CpuBinding(msgspec.Struct, frozen=True):
    """The CPUs of each task, with the binding type, verbosity and SLURM_CPU_BIND* variables."""

    kind: str
    cpu_ids: tuple[tuple[int, ...], ...]
    is_verbose: bool
    variables: dict[str, str]

    def verbose_message(self, node: str, task_id: int, local_id: int) -> str:
        """Return a task's `--cpu-bind=verbose` line, with a `{pid}` placeholder."""
        mask = 0 if self.kind == "NONE" else _to_mask(self.cpu_ids[local_id])
        suffix = "" if self.kind == "NONE" else " set"
        return f"cpu-bind={self.kind} - {node}, task {task_id:2} {local_id:2} [{{pid}}]: mask {mask:#x}{suffix}"


class CpuLayout(NamedTuple):
    """The CPUs of each core, socket and NUMA node of a host, and the step's --distribution."""

    cores: Sequence[Sequence[int]]
    sockets: Sequence[Sequence[int]]
    domains: Sequence[Sequence[int]]
    distribution: int = 0


def compute_cpu_binding(
    bind_type: int,
    bind_list: str,
    cpu_ids: Sequence[int],
    tasks: int,
    cpus_per_task: int,
    layout: CpuLayout | None = None,
) -> CpuBinding:
    """Return the CPU binding for the tasks of a step on this node.

    `bind_type` is srun's cpu_bind_type, and `bind_list` is its map or mask list. Raises CpuBindError.
    """
    layout = layout or CpuLayout([(cpus,) for cpus in cpu_ids], [cpu_ids], [cpu_ids])
    kind = next((kind for flag, kind in _KINDS.items() if bind_type & flag), "")
    single_cpus: dict[int, tuple[int, ...]] = {cpus: (cpus,) for cpus in cpu_ids}
    units = _restrict_groups(layout.domains, cpu_ids) if kind.startswith("LD") else single_cpus
    if kind == "NONE":
        task_cpus, list_text = [tuple(cpu_ids)] * tasks, ""
    elif kind.endswith("RANK"):
        task_cpus, list_text = list(islice(cycle(units.values()), tasks)), ""
    elif kind:
        task_cpus, list_text = _parse_bind_list(bind_list, units, tasks, are_masks=kind.endswith("MASK")), bind_list
    else:
        cpus = 1 if cpus_per_task in (0, 0xFFFE, 0xFFFF) else cpus_per_task
        kind, task_cpus = "MASK", _auto_bind(cpu_ids, tasks, cpus, bind_type, layout)
        list_text = ",".join(f"{_to_mask(cpus):#x}" for cpus in task_cpus[: len(cpu_ids)])
    is_verbose = bool(bind_type & CpuBindType.VERBOSE)
    type_name, verbosity = _BIND_TYPE_NAMES[kind], "verbose" if is_verbose else "quiet"
    variables = {
        "": f"{verbosity},{type_name}{list_text}",
        "_LIST": list_text,
        "_TYPE": type_name,
        "_VERBOSE": verbosity,
    }
    return CpuBinding(
        kind, tuple(task_cpus), is_verbose, {f"SLURM_CPU_BIND{name}": value for name, value in variables.items()}
    )


def _restrict_groups(groups: Sequence[Sequence[int]], cpu_ids: Sequence[int]) -> dict[int, tuple[int, ...]]:
    """Return the CPUs of each group that are in `cpu_ids`, by group index, omitting empty groups."""
    usable = set(cpu_ids)
    return {n: cpus for n, group in enumerate(groups) if (cpus := tuple(cpu for cpu in group if cpu in usable))}


def _auto_bind(
    cpu_ids: Sequence[int], tasks: int, cpus_per_task: int, bind_type: int, layout: CpuLayout
) -> list[tuple[int, ...]]:
    """Distribute CPUs to tasks and widen each task's set to whole cores, sockets or NUMA nodes as needed."""
    threads = 1 if bind_type & CpuBindType.ONE_THREAD_PER_CORE else None
    in_order = [cpu for core in _restrict_groups(layout.cores, cpu_ids).values() for cpu in core[:threads]]
    cores, sockets, domains = (list(_restrict_groups(groups, in_order).values()) for groups in layout[:3])
    single_cpus: list[tuple[int, ...]] = [(cpu,) for cpu in in_order]
    levels = {
        CpuBindType.TO_THREADS: single_cpus, CpuBindType.TO_CORES: cores,
        CpuBindType.TO_SOCKETS: sockets, CpuBindType.TO_LDOMS: domains,
    }  # fmt: skip
    requested = [units for flag, units in levels.items() if bind_type & flag]
    units = requested[0] if requested else _default_level(levels.values(), tasks * cpus_per_task, in_order)
    use_whole_cores = units is cores and tasks * -(-cpus_per_task // len(cores[0])) <= len(cores)
    pieces = cores if use_whole_cores else single_cpus
    count = -(-cpus_per_task // len(cores[0])) if use_whole_cores and requested else min(cpus_per_task, len(pieces))
    assigned = _distribute_over_sockets(pieces, sockets, tasks, count, layout.distribution)
    units = list(_restrict_groups(layout.cores, cpu_ids).values()) if requested and units is cores else units
    return [tuple(sorted(cpu for unit in units if not cpus.isdisjoint(unit) for cpu in unit)) for cpus in assigned]


def _default_level(
    levels: Iterable[list[tuple[int, ...]]], needed: int, cpu_ids: Sequence[int]
) -> list[tuple[int, ...]]:
    """Choose the units (threads, cores, sockets or NUMA nodes) that tasks are bound to by default.

    Each level lists the CPUs of its units. Return the first level that has exactly `needed` units, or else a single
    unit of all `cpu_ids`.
    """
    return next((units for units in levels if len(units) == needed), [tuple(cpu_ids)])


def _distribute_over_sockets(
    groups: list[tuple[int, ...]], sockets: list[tuple[int, ...]], tasks: int, count: int, distribution: int
) -> Iterator[set[int]]:
    """Yield each task's CPUs, `count` CPU groups per task, by the socket part of --distribution."""
    method = distribution & _SOCKET_DISTRIBUTION_MASK
    if method == TaskDistribution.SOCKBLOCK:
        rows = [groups]
    else:
        rows = [[group for group in groups if group[0] in socket] for socket in sockets]
    return _distribute_cyclic(rows, tasks, count, full_cyclic=method == TaskDistribution.SOCKCFULL)


def _distribute_cyclic(
    rows: list[list[tuple[int, ...]]], tasks: int, count: int, *, full_cyclic: bool
) -> Iterator[set[int]]:
    """Yield each task's CPUs, taking `count` CPU groups per task from the rows (sockets) in rotation.

    The row advances after each task, or after each CPU group with `full_cyclic`.
    """
    remaining: deque[deque[tuple[int, ...]]] = deque()
    for _ in range(tasks):
        cpus: set[int] = set()
        for taken in range(1, count + 1):
            remaining = remaining or deque(map(deque, rows))
            cpus.update(remaining[0].popleft())
            if not remaining[0]:
                remaining.popleft()
            elif full_cyclic or taken == count:
                remaining.rotate(-1)
        yield cpus


def _parse_bind_list(
    text: str, units: dict[int, tuple[int, ...]], tasks: int, *, are_masks: bool
) -> list[tuple[int, ...]]:
    """Return each task's CPUs from a --cpu-bind map or mask list, repeating the list as needed.

    `units` maps each CPU or NUMA node number that the list may select to its CPUs. Raises CpuBindError.
    """
    try:
        numbers = [int(token, 16 if are_masks or "x" in token else 10) for token in text.split(",")]
    except ValueError as error:
        raise CpuBindError(f"invalid CPU list in --cpu-bind: {text[:100]}") from error
    entries = [_set_bit_indexes(number) if are_masks else (number,) for number in numbers]
    if any(not entry or not {*entry} <= {*units} for entry in entries):
        allocated = f"allocated CPUs are: {sum(map(_to_mask, units.values())):#x}."
        raise CpuBindError(f"CPU binding outside of job step allocation, {allocated}")
    return [tuple(cpu for unit in entries[local_id % len(entries)] for cpu in units[unit]) for local_id in range(tasks)]


def _to_mask(cpu_ids: Sequence[int]) -> int:
    """Return the bit mask in which bit N is set for each CPU number N."""
    return sum(1 << cpu for cpu in cpu_ids)


def _set_bit_indexes(mask: int) -> tuple[int, ...]:
    """Return the positions of the 1 bits in a mask in ascending order, ignoring those above 65,535."""
    return tuple(bit for bit in range(min(mask.bit_length(), _MAX_CPUS)) if mask >> bit & 1)

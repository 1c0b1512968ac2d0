"""Which CPUs of a step each of its tasks here has: srun's `--cpu-bind`, as slurmd with task/affinity was seen to bind.

Without a wish tasks have their own threads, cores or sockets where the step has just as many, and else all share all.
CPUs are named by their numbers, as Linux has them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from itertools import cycle, islice
from typing import NamedTuple

import msgspec

from protocol.constants import CpuBindType, TaskDistribution

__all__ = ["CpuBindError", "CpuBinding", "Layout", "bind"]

_LARGEST = 1 << 16
_WORDS = {"MAP ": "map_cpu:", "MASK": "mask_cpu:", "RANK": "rank", "NONE": "none"}
_WORDS |= {"LDMAP ": "map_ldom:", "LDMASK": "mask_ldom:", "LDRANK": "rank_ldom"}
_KINDS = {CpuBindType[kind.strip()]: kind for kind in _WORDS}
_OVER_SOCKETS = 0xF0


class CpuBindError(Exception):
    """A wish that a step's CPUs do not allow; srun prints it."""


class CpuBinding(msgspec.Struct, frozen=True):
    """The CPUs of each task, by what `kind` of wish, whether tasks say so, and what their environment tells of it."""

    kind: str
    cpu_ids: tuple[tuple[int, ...], ...]
    is_verbose: bool
    variables: dict[str, str]

    def notice(self, node: str, task_id: int, local: int) -> str:
        """What a task says where that is wanted, but for the number of its process."""
        mask = 0 if self.kind == "NONE" else _mask(self.cpu_ids[local])
        done = "" if self.kind == "NONE" else " set"
        return f"cpu-bind={self.kind} - {node}, task {task_id:2} {local:2} [{{pid}}]: mask {mask:#x}{done}"


class Layout(NamedTuple):
    """The CPUs of each of a machine's cores, sockets and NUMA nodes, and the --distribution of a step."""

    cores: Sequence[Sequence[int]]
    sockets: Sequence[Sequence[int]]
    domains: Sequence[Sequence[int]]
    distribution: int = 0


def bind(
    wish: int, given: str, cpu_ids: Sequence[int], tasks: int, cpus_per_task: int, layout: Layout | None = None
) -> CpuBinding:
    """Binds so many tasks. `wish` is srun's cpu_bind_type, `given` the list that goes with it. Raises CpuBindError."""
    layout = layout or Layout([(each,) for each in cpu_ids], [cpu_ids], [cpu_ids])
    kind = next((kind for flag, kind in _KINDS.items() if wish & flag), "")
    alone: dict[int, tuple[int, ...]] = {each: (each,) for each in cpu_ids}
    places = _within(layout.domains, cpu_ids) if kind.startswith("LD") else alone
    if kind == "NONE":
        own, told = [tuple(cpu_ids)] * tasks, ""
    elif kind.endswith("RANK"):
        own, told = list(islice(cycle(places.values()), tasks)), ""
    elif kind:
        own, told = _given(given, places, tasks, are_masks=kind.endswith("MASK")), given
    else:
        each = 1 if cpus_per_task in (0, 0xFFFE, 0xFFFF) else cpus_per_task
        kind, own = "MASK", _shares(cpu_ids, tasks, each, wish, layout)
        told = ",".join(f"{_mask(each):#x}" for each in own[: len(cpu_ids)])
    is_verbose = bool(wish & CpuBindType.VERBOSE)
    word, verbosity = _WORDS[kind], "verbose" if is_verbose else "quiet"
    variables = {"": f"{verbosity},{word}{told}", "_LIST": told, "_TYPE": word, "_VERBOSE": verbosity}
    return CpuBinding(
        kind, tuple(own), is_verbose, {f"SLURM_CPU_BIND{name}": value for name, value in variables.items()}
    )


def _within(groups: Sequence[Sequence[int]], cpu_ids: Sequence[int]) -> dict[int, tuple[int, ...]]:
    """What a step has of each group, by its number."""
    usable = set(cpu_ids)
    return {n: own for n, group in enumerate(groups) if (own := tuple(cpu for cpu in group if cpu in usable))}


def _shares(cpu_ids: Sequence[int], tasks: int, each: int, wish: int, layout: Layout) -> list[tuple[int, ...]]:
    """Each task has the threads, cores, sockets or NUMA nodes that its CPUs are on."""
    threads = 1 if wish & CpuBindType.ONE_THREAD_PER_CORE else None
    in_order = [cpu for core in _within(layout.cores, cpu_ids).values() for cpu in core[:threads]]
    cores, sockets, domains = (list(_within(groups, in_order).values()) for groups in layout[:3])
    alone: list[tuple[int, ...]] = [(cpu,) for cpu in in_order]
    levels = {
        CpuBindType.TO_THREADS: alone, CpuBindType.TO_CORES: cores,
        CpuBindType.TO_SOCKETS: sockets, CpuBindType.TO_LDOMS: domains,
    }  # fmt: skip
    asked = [units for flag, units in levels.items() if wish & flag]
    units = next(iter(asked or [units for units in levels.values() if len(units) == tasks * each]), [tuple(in_order)])
    is_apart = units is cores and tasks * -(-each // len(cores[0])) <= len(cores)
    pieces = cores if is_apart else alone
    count = -(-each // len(cores[0])) if is_apart and asked else min(each, len(pieces))
    way = layout.distribution & _OVER_SOCKETS
    rows = [pieces] if way == TaskDistribution.SOCKBLOCK else [[e for e in pieces if e[0] in s] for s in sockets]
    dealt = _dealt(rows, tasks, count, spreads=way == TaskDistribution.SOCKCFULL)
    units = list(_within(layout.cores, cpu_ids).values()) if asked and units is cores else units
    return [tuple(sorted(cpu for unit in units if not own.isdisjoint(unit) for cpu in unit)) for own in dealt]


def _dealt(rows: list[list[tuple[int, ...]]], tasks: int, count: int, *, spreads: bool) -> Iterator[set[int]]:
    """So many pieces for each task, the next task's from the next row; with `spreads` the next piece is."""
    left: deque[deque[tuple[int, ...]]] = deque()
    for _ in range(tasks):
        own: set[int] = set()
        for taken in range(1, count + 1):
            left = left or deque(map(deque, rows))
            own.update(left[0].popleft())
            if not left[0]:
                left.popleft()
            elif spreads or taken == count:
                left.rotate(-1)
        yield own


def _given(text: str, places: dict[int, tuple[int, ...]], tasks: int, *, are_masks: bool) -> list[tuple[int, ...]]:
    """The CPUs of the places that a list names; tasks go through it in turns."""
    try:
        numbers = [int(word, 16 if are_masks or "x" in word else 10) for word in text.split(",")]
    except ValueError as error:
        raise CpuBindError(f"invalid CPU list in --cpu-bind: {text[:100]}") from error
    named = [_bits(number) if are_masks else (number,) for number in numbers]
    if any(not each or not {*each} <= {*places} for each in named):
        allocated = f"allocated CPUs are: {sum(map(_mask, places.values())):#x}."
        raise CpuBindError(f"CPU binding outside of job step allocation, {allocated}")
    return [tuple(cpu for place in named[local % len(named)] for cpu in places[place]) for local in range(tasks)]


def _mask(cpu_ids: Sequence[int]) -> int:
    return sum(1 << cpu for cpu in cpu_ids)


def _bits(mask: int) -> tuple[int, ...]:
    return tuple(bit for bit in range(min(mask.bit_length(), _LARGEST)) if mask >> bit & 1)

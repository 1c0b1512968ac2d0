"""Which of a node's devices an ask gets. The same rules share out a node among jobs, and a job among its steps.

Cards come from the socket with the most free cores, and from as few sockets as can be; a card that is linked to those
chosen goes before one that is not. The parts that a job gets on a node are all of one GPU, the fullest that has enough.
"""

from collections import Counter
from collections.abc import Sequence
from functools import lru_cache

from flurm.core.places.asks import Ask
from flurm.core.records.gres import COUNTED, GPU, MPS, PARTS, Device, Devices, Grant, Grants, merged


@lru_cache(4096)
def left(devices: Devices, taken: Grants, held: Grants | None = None) -> Devices:
    """What is still to be had of them. What is taken may be at odds with itself, where some of it is only promised:
    then `held` is what jobs have."""
    return _without(devices, as_declared(devices, taken, held))


def as_declared(devices: Devices, taken: Grants, held: Grants | None = None) -> Grants:
    """What is taken, in terms of these devices. An amount that was granted when the node declared it otherwise, under
    a type that is gone or has less now, is some of whatever else has that name."""
    grants, strays = list(taken), Counter[str]()
    for name, kind in dict.fromkeys((each.name, each.type) for each in taken if each.index == COUNTED):
        there, stray = _amount(devices, name, kind), _amount(taken, name, kind)
        if there:
            stray = min(stray, stray if held is None else _amount(held, name, kind)) - there
        if stray > 0:
            grants.append(Grant(name, COUNTED, kind, -stray))
            strays[name] += stray
    if not strays:
        return taken
    for name, count in strays.items():
        for device in (each for each in _without(devices, merged(grants)) if each.name == name):
            grants.append(device.grant(min(count, device.count)))
            count -= grants[-1].count
    return merged(grants)


def _amount(some: Devices | Grants, name: str, kind: str) -> int:
    return sum(each.count for each in some if (each.name, each.index, each.type) == (name, COUNTED, kind))


def _without(devices: Devices, taken: Grants) -> Devices:
    uses = [each for each in taken if each.name in (GPU, *PARTS) and each.index != COUNTED]
    found = []
    for device in devices:
        if device.name not in (GPU, *PARTS) or not any(_rules_out(each, device) for each in uses):
            count = device.count - sum(each.count for each in taken if _is_of(device, each.name, each.index, each.type))
            found += [device.with_(count=count)] if count > 0 else []
    return tuple(found)


def _rules_out(use: Grant, device: Device) -> bool:
    """A GPU is used in one way at a time, and a node's MPS server serves one GPU."""
    return use.name != device.name if use.index == device.index else use.name == device.name == MPS


def _is_of(device: Device, name: str, index: int, kind: str) -> bool:
    return (device.name, device.index) == (name, index) and (index != COUNTED or device.type == kind)


def has_all(stock: Devices, grants: Grants) -> bool:
    """Whether these very ones are to be had."""
    return all(any(_is_of(d, g.name, g.index, g.type) and g.count <= d.count for d in stock) for g in grants)


def most(stock: Devices, ask: Ask) -> int:
    """How many it could get."""
    counts = [each.count for each in stock if ask.matches(each)]
    return max(counts, default=0) if ask.name in PARTS else sum(counts)


def pick(stock: Devices, ask: Ask, count: int, sockets: Sequence[int], *, apart: bool = False) -> Devices | None:
    """The devices, each with as much as is taken of it; None where there are not so many. `sockets` are the cores of
    each, the best first; `apart`: cards are of as many sockets as can be."""
    places = {
        each: next((n for n, cores in enumerate(sockets) if cores & (each.cores or -1)), len(sockets))
        for each in stock
        if ask.matches(each) and (ask.name not in PARTS or each.count >= count)
    }
    if ask.per_socket and any(each.cores for each in places):
        groups = ([each for each in places if places[each] == n][: ask.per_socket] for n in range(len(sockets)))
        places = {each: places[each] for group in groups if len(group) == ask.per_socket for each in group}
    chosen: list[Device] = []

    def rank(device: Device) -> tuple[int, ...]:
        beside = sum(bool(each.cores & device.cores) for each in chosen) if apart else 0
        links = [device.links[each.index] for each in chosen or places if 0 <= each.index < len(device.links)]
        linked = sum(links) if chosen else sum(sorted(links, reverse=True)[: count - 1])
        return beside, 0 if ask.per_socket else -linked, device.count, places[device]

    while count > 0 and places:
        best = min(places, key=rank)
        del places[best]
        chosen.append(best.with_(count=min(count, best.count)))
        count -= best.count
    return None if count > 0 else tuple(chosen)


def dealt(total: int, rooms: Sequence[int]) -> list[int]:
    """So many over nodes that have room for these: one for each, and for earlier ones as many as they take."""
    counts = []
    for later, room in zip(range(len(rooms) - 1, -1, -1), rooms, strict=True):
        counts.append(max(1, min(room, total - later)))
        total -= counts[-1]
    return counts

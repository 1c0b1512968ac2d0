"""Generic resources (GRES): what a node has of them, and what of that a job or a step is granted.

A card is a `Device` with an index, its place among the node's devices of that name; what is only counted is one device
without. Shards and MPS percentages are parts of the GPU with their index, which is given whole or in parts, never both.
"""

import re
from collections import Counter
from collections.abc import Iterable
from functools import lru_cache

from flurm.core.records.bits import EMPTY, Mask, keep_mask
from flurm.core.records.record import Record

GPU, MPS, SHARD = "gpu", "mps", "shard"
PARTS = (MPS, SHARD)
COUNTED = -1
"""In the place of an index."""
_COUNT = re.compile(r"([0-9]{1,18})(?:([kmgtp])(b|ib)?)?")
_SOCKETS = re.compile(r"\([^)]*\)")


class Grant(Record, frozen=True, order=True, cache_hash=True):
    """So much of one device; 0 of one that is not consumed."""

    name: str
    index: int = COUNTED
    type: str = ""
    count: int = 1


class Device(Record, frozen=True, cache_hash=True):
    """A card, the parts of one, or an amount."""

    name: str
    index: int = COUNTED
    type: str = ""
    count: int = 1
    cores: Mask = EMPTY
    """Those near it; none: all are."""
    links: tuple[int, ...] = ()
    """How well it is connected to each card of its name."""
    is_consumed: bool = True
    is_explicit: bool = False
    """It does not come with a whole node."""

    def __post_init__(self) -> None:
        if type(self.cores) is not Mask:
            keep_mask(self, "cores")

    def grant(self, count: int) -> Grant:
        """So much of it."""
        return Grant(self.name, self.index, self.type, count if self.is_consumed else 0)


Devices = tuple[Device, ...]
Grants = tuple[Grant, ...]


def count_in(word: str, name: str = "") -> int | None:
    """How much of the resource of this name: `4`, `4K` or `4KiB` (4096), `4KB` (4000). None for any other word, for
    more than any machine has, and for bytes of GPUs: `80gb` is a type there."""
    found = _COUNT.fullmatch(word.lower())
    if found is None or (found[3] and name == GPU):
        return None
    count: int = int(found[1]) * (1000 if found[3] == "b" else 1024) ** " kmgtp".index(found[2] or " ")
    return count if count < 1 << 53 else None


@lru_cache(1024)
def declared(text: str | None) -> Devices:
    """The amounts in a node's Gres, `name[:type][:no_consume][:count],...`."""
    counts = Counter[tuple[str, str, bool]]()
    for part in _SOCKETS.sub("", text or "").split(","):
        words = part.strip().split(":")
        name, *rest = [word for word in words if word and word != "no_consume"] or [""]
        count = count_in(rest[-1], name) if rest else None
        kind = "".join(rest[:1] if count is None else rest[:-1][:1])
        counts[name, kind, "no_consume" not in words] += 1 if count is None else count
    return tuple(Device(n, COUNTED, kind, count, is_consumed=c) for (n, kind, c), count in counts.items() if n)


@lru_cache(1024)
def in_service(text: str | None, found: Devices) -> Devices:
    """Of what a node's daemon has found as much as its Gres declares."""
    left, kept = {each: each.count for each in sorted(declared(text), key=lambda each: not each.type)}, []
    for device in found:
        fitting = (e for e in left if e.name == device.name and left[e] and e.type in ("", device.type or e.type))
        if device.count and (line := next(fitting, None)) is not None:
            count = min(device.count, left[line])
            left[line] -= count
            kept.append(device.with_(count=count, type=device.type or line.type, is_consumed=line.is_consumed))
    names = [each.name for each in declared(text)]
    return tuple(sorted(kept, key=lambda each: names.index(each.name)))


def merged(grants: Iterable[Grant], less: Iterable[Grant] = ()) -> Grants:
    """Their sum in order, without what comes to nothing."""
    counts = Counter[tuple[str, int, str]]()
    for sign, some in ((1, grants), (-1, less)):
        for each in some:
            counts[each.name, each.index, each.type] += sign * each.count
    return tuple(Grant(*key, count) for key, count in sorted(counts.items()) if count > 0)


def totals(amounts: Iterable[Grant | Device]) -> Counter[str]:
    """How many there are of `gpu`, and of `gpu:a100`."""
    found = Counter[str]()
    for each in amounts:
        found[each.name] += each.count
        if each.type:
            found[f"{each.name}:{each.type}"] += each.count
    return found

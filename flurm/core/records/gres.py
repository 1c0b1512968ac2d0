"""Generic resource (GRES) records: a node's devices and the amounts allocated to jobs and steps.

A physical device has an index among the node's devices of the same name. A count-only GRES is one `Device` without an
index. Shards and MPS percentages share the GPU that has their index. A GPU is allocated either whole or shared, never
both.

`MILLIGPU` is the shard behind `--gpus 0.25`, which a cluster without a slurm.conf adds to every GPU. It has a name of
its own because a configured shard is a different fraction on each node.
"""

import re
from collections import Counter
from collections.abc import Iterable
from functools import lru_cache

from flurm.core.records.bits import EMPTY, Mask, coerce_mask_field
from flurm.core.records.record import Record

GPU, MPS, SHARD, MILLIGPU = "gpu", "mps", "shard", "milligpu"
SHARED_GRES = (MPS, SHARD, MILLIGPU)
MILLIGPUS_PER_GPU = 1000
GPU_MIB = "gpumib"
"""The name under which a job asks for as many milligpus as hold an amount of GPU memory (--gpu-mem)."""
NO_OWNER = -1
GPU_NAMES = (GPU, *SHARED_GRES)
"""The GRES that give a job GPUs or parts of them. A job can request only one of these."""
NO_INDEX = -1
"""The index of a count-only GRES."""
_COUNT = re.compile(r"([0-9]{1,18})(?:([kmgtp])(b|ib)?)?")
_SOCKETS = re.compile(r"\([^)]*\)")


class Grant(Record, frozen=True, order=True, cache_hash=True):
    """An allocated amount of one GRES device. The count is 0 for a no_consume GRES."""

    name: str
    index: int = NO_INDEX
    type: str = ""
    count: int = 1
    owner: int = NO_OWNER
    """The only user whose jobs may share the GPU with this one."""


class Device(Record, frozen=True, cache_hash=True):
    """A node's GRES: a physical device, its shards or MPS share, or a count-only resource."""

    name: str
    index: int = NO_INDEX
    type: str = ""
    count: int = 1
    cores: Mask = EMPTY
    """The cores with affinity to the device; empty means all."""
    links: tuple[int, ...] = ()
    """The link quality to each device of the same name."""
    is_consumed: bool = True
    is_explicit: bool = False
    """Whether the device must be requested explicitly, even in a whole-node allocation."""
    one_sharing: bool | None = None
    """Whether only one of the node's GPUs may serve this shared GRES at a time. None means true only for MPS."""
    memory_mib: int = 0
    """The memory of the GPU that milligpus divide, or 0 if it is unknown."""
    owner: int = NO_OWNER
    """During selection, the only user who may get the rest of a shared GPU."""

    def __post_init__(self) -> None:
        """Convert `cores` to a `Mask` if it was given as a plain integer."""
        if type(self.cores) is not Mask:
            coerce_mask_field(self, "cores")

    def grant(self, count: int) -> Grant:
        """Return an allocation of `count` units of this GRES device, or of 0 if it is no_consume."""
        return Grant(self.name, self.index, self.type, count if self.is_consumed else 0, self.owner)


Devices = tuple[Device, ...]
Grants = tuple[Grant, ...]


def parse_gres_count(token: str, name: str = "") -> int | None:
    """Parse a count of the GRES `name`, such as `4`, `4K` or `4KiB` (4096), or `4KB` (4000).

    Return None for other tokens, implausibly large counts, and byte units on GPUs, where `80gb` is a type.
    """
    match = _COUNT.fullmatch(token.lower())
    if match is None or (match[3] and name == GPU):
        return None
    count: int = int(match[1]) * (1000 if match[3] == "b" else 1024) ** " kmgtp".index(match[2] or " ")
    return count if count < 1 << 53 else None


@lru_cache(1024)
def parse_node_gres(text: str | None) -> Devices:
    """Parse a node's Gres setting, `name[:type][:no_consume][:count],...`, into count-only devices."""
    counts = Counter[tuple[str, str, bool]]()
    for part in _SOCKETS.sub("", text or "").split(","):
        fields = part.strip().split(":")
        name, *rest = [field for field in fields if field and field != "no_consume"] or [""]
        count = parse_gres_count(rest[-1], name) if rest else None
        gres_type = "".join(rest[:1] if count is None else rest[:-1][:1])
        counts[name, gres_type, "no_consume" not in fields] += 1 if count is None else count
    return tuple(
        Device(n, NO_INDEX, gres_type, count, is_consumed=c) for (n, gres_type, c), count in counts.items() if n
    )


@lru_cache(1024)
def usable_devices(text: str | None, detected: Devices) -> Devices:
    """Return the detected devices, limited to the types and counts in the node's Gres setting."""
    remaining, usable = {gres: gres.count for gres in sorted(parse_node_gres(text), key=lambda gres: not gres.type)}, []
    for device in detected:
        matching = (
            e for e in remaining if e.name == device.name and remaining[e] and e.type in ("", device.type or e.type)
        )
        if device.count and (entry := next(matching, None)) is not None:
            count = min(device.count, remaining[entry])
            remaining[entry] -= count
            usable.append(device.with_(count=count, type=device.type or entry.type, is_consumed=entry.is_consumed))
    names = [gres.name for gres in parse_node_gres(text)]
    gpu_types = {device.index: device.type for device in usable if device.name == GPU and device.is_consumed}
    parts = (e.with_(type=gpu_types[e.index]) for e in detected if e.name == MILLIGPU and e.index in gpu_types)
    return (*sorted(usable, key=lambda gres: names.index(gres.name)), *parts)


def sum_grants(grants: Iterable[Grant], less: Iterable[Grant] = ()) -> Grants:
    """Return the GRES amounts in `grants` minus those in `less`, summed per device and sorted.

    Only positive counts are kept.
    """
    counts = Counter[tuple[str, int, str, int]]()
    for sign, group in ((1, grants), (-1, less)):
        for grant in group:
            counts[grant.name, grant.index, grant.type, grant.owner] += sign * grant.count
    return tuple(Grant(*key[:3], count, key[3]) for key, count in sorted(counts.items()) if count > 0)


def round_gpus(amount: float) -> int | float:
    """Return an amount that may include parts of GPUs as users see it: 2 or 2.25."""
    return int(rounded) if (rounded := round(amount, 3)) % 1 == 0 else rounded


def count_gpus(grants: Iterable[Grant | Device]) -> int | float:
    """Return the GPUs in allocated amounts, including parts of them."""
    totals = gres_totals(grants)
    return round_gpus(totals[GPU] + totals[MILLIGPU] / MILLIGPUS_PER_GPU)


def gres_totals(amounts: Iterable[Grant | Device]) -> Counter[str]:
    """Return total counts by GRES name (`gpu`) and by name and type (`gpu:a100`)."""
    counts = Counter[str]()
    for amount in amounts:
        counts[amount.name] += amount.count
        if amount.type:
            counts[f"{amount.name}:{amount.type}"] += amount.count
    return counts

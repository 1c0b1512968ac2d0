"""What Slurm's commands can ask for and FLURM does not do. It is refused by its name, so that nobody counts on it.

tests/bridge/test_unheeded.py holds that whatever else these requests can say is read, or known not to matter.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from flurm.core.effects import Rejected
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import Refusal
from protocol import messages as wire
from protocol.constants import NO_VAL16, JobFlag, JobShared, PartitionFlag
from protocol.field_constants import RebootFlag
from protocol.schema import Record

__all__ = ["UNBUILT", "Unbuilt", "asked_for", "refusal", "refused"]


class Unbuilt(NamedTuple):
    """A field of a request, and the option as its user has typed it."""

    field: str
    option: str
    bits: int = 0
    """Of a field of flags: those that ask for it."""
    asks: Callable[[Any], bool] = bool
    """Of any other: whether a value does. 0 and the empty text never do."""
    matters: Callable[[Settings], bool] = lambda _: True
    """Where it does not, slurmctld does nothing about it either."""


def _has_switches(settings: Settings) -> bool:
    return bool(settings.switches)


def _has_blocks(settings: Settings) -> bool:
    return bool(settings.switches and settings.switches[0].block_size)


def _is_set(number: int) -> bool:
    return number != NO_VAL16


_POWER_ACTION = Unbuilt("power_action_name", "named power actions")

UNBUILT: dict[type[Record], tuple[Unbuilt, ...]] = {
    wire.JobDescription: (
        Unbuilt("bitflags", "--consolidate-segments", int(JobFlag.CONSOLIDATE_SEGMENTS), matters=_has_blocks),
        Unbuilt("container_id", "--container-id"),
        Unbuilt("container_type", "--container-type", asks=lambda name: name.rpartition("/")[2] != "oci"),
        Unbuilt("shared", "--exclusive=topo", asks=lambda way: way == JobShared.TOPO, matters=_has_switches),
        Unbuilt("bitflags", "--gres-flags=one-task-per-sharing", int(JobFlag.GRES_ONE_TASK_PER_SHARING)),
        Unbuilt("mem_update_margin", "--mem-update"),
        Unbuilt("mem_update_delay", "--mem-update"),
        Unbuilt("reboot", "--reboot", asks=_is_set),
        Unbuilt("bitflags", "--requeue=expedite", int(JobFlag.EXPEDITED_REQUEUE)),
        Unbuilt("resv_port_cnt", "--resv-ports", asks=_is_set),
        Unbuilt("segment_size", "--segment", asks=_is_set, matters=_has_blocks),
        Unbuilt("bitflags", "--spread-segments", int(JobFlag.SPREAD_SEGMENTS), matters=_has_blocks),
    ),
    wire.NodeUpdate: (
        Unbuilt("cert_token", "CertToken"),
        _POWER_ACTION,
        Unbuilt("topology_str", "setting the Topology of a node"),
    ),
    wire.RebootRequest: (
        Unbuilt("features", "changing node features on reboot"),
        Unbuilt("flags", "forced reboots", int(RebootFlag.FORCE)),
        _POWER_ACTION,
    ),
    wire.PartitionUpdate: (
        Unbuilt("flags", "ExclusiveTopo", int(PartitionFlag.EXCLUSIVE_TOPO)),
        Unbuilt("topology_name", "setting the Topology of a partition"),
    ),
}


def refusal(record: Record, settings: Settings) -> Rejected | None:
    """What he is told who asks for any of it."""
    options = asked_for(type(record), record, settings)
    return refused(options[0]) if options else None


def asked_for(kind: type[Record], record: Record, settings: Settings) -> list[str]:
    """The options that a request of this kind has, or what a slurmctld tells of its outcome under the same names."""
    options = []
    for field, option, bits, asks, matters in UNBUILT[kind]:
        value = getattr(record, field, None)
        if value and (value & bits if bits else asks(value)) and matters(settings):
            options.append(option)
    return options


def refused(option: str) -> Rejected:
    """The answer for one option."""
    return Rejected(Refusal.NOT_SUPPORTED, f"FLURM does not support {option}")

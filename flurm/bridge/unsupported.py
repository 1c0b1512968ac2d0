"""Slurm options that FLURM does not implement. They are rejected by name instead of being ignored.

A test checks that every other field of these requests is either read or known to be irrelevant.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from flurm.core.effects import Rejected
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import Refusal
from protocol import messages as wire
from protocol.constants import NO_VAL16, JobFlag
from protocol.field_constants import RebootFlag
from protocol.schema import Record


class UnsupportedOption(NamedTuple):
    """An unsupported request field and the name of the option that sets it."""

    field: str
    option: str
    bits: int = 0
    """For a flags field, the bits that request the option."""
    is_requested: Callable[[Any], bool] = bool
    """For other fields, whether a value requests the option. 0 and the empty string never do."""
    applies: Callable[[Settings], bool] = lambda _: True
    """Whether the option has any effect with these settings. If not, slurmctld ignores it too."""


def _is_set(number: int) -> bool:
    """Return whether a 16-bit request field has a value other than NO_VAL16."""
    return number != NO_VAL16


UNSUPPORTED_OPTIONS: dict[type[Record], tuple[UnsupportedOption, ...]] = {
    wire.JobDescription: (
        UnsupportedOption("container_id", "--container-id"),
        UnsupportedOption(
            "container_type", "--container-type", is_requested=lambda name: name.rpartition("/")[2] != "oci"
        ),
        UnsupportedOption("bitflags", "--gres-flags=one-task-per-sharing", int(JobFlag.GRES_ONE_TASK_PER_SHARING)),
        UnsupportedOption("mem_update_margin", "--mem-update"),
        UnsupportedOption("mem_update_delay", "--mem-update"),
        UnsupportedOption(
            "reboot",
            "--reboot without RebootProgram",
            is_requested=_is_set,
            applies=lambda settings: not settings.can_reboot,
        ),
    ),
    wire.NodeUpdate: (
        UnsupportedOption("cert_token", "CertToken"),
        UnsupportedOption("power_action_name", "choosing a power action for a power-up or power-down"),
    ),
    wire.RebootRequest: (
        UnsupportedOption("features", "changing node features on reboot"),
        UnsupportedOption("flags", "forced reboots", int(RebootFlag.FORCE)),
    ),
}


def check_supported(record: Record, settings: Settings) -> Rejected | None:
    """Return a rejection for the first unsupported option in a request, or None if it has none."""
    options = find_unsupported_options(type(record), record, settings)
    return reject_option(options[0]) if options else None


def find_unsupported_options(request_type: type[Record], record: Record, settings: Settings) -> list[str]:
    """Return the names of the unsupported options that a record uses.

    The record is a request of type `request_type`, or an info record from slurmctld with the same field names.
    """
    options = []
    for field, option, bits, is_requested, applies in UNSUPPORTED_OPTIONS[request_type]:
        value = getattr(record, field, None)
        if value and (value & bits if bits else is_requested(value)) and applies(settings):
            options.append(option)
    return options


def reject_option(option: str) -> Rejected:
    """Build the rejection for an unsupported option."""
    return Rejected(Refusal.NOT_SUPPORTED, f"FLURM does not support {option}")

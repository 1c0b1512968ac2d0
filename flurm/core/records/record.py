"""What every record of a cluster is: an immutable value."""

from typing import Annotated, Any, TypeVar

import msgspec

R = TypeVar("R", bound="Record")
T = TypeVar("T")

UNLIMITED = 0xFFFFFFFF
"""A time limit or count without end."""


Index = Annotated[T, "index"]
"""Marks what follows from the other fields: it is not written down, and made anew when these are read."""


def is_index(kind: Any) -> bool:
    """Whether a field of this type is marked so."""
    return getattr(kind, "__metadata__", None) == ("index",)


def as_fields(changes: dict[str, object]) -> dict[str, object]:
    """Values by the names of fields, as records have them: in the log, tuples have become lists."""
    return {name: tuple(value) if isinstance(value, list) else value for name, value in changes.items()}


class Record(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """Base of all records: compared by value, changed by `with_`.

    They refer to nothing that refers back, so the cycle collector need not look at them: where there are a hundred
    thousand jobs, it would hold everything up for longer than a heartbeat.
    """

    def with_(self: R, **changes: object) -> R:
        """Return a copy with some fields changed."""
        return msgspec.structs.replace(self, **changes)

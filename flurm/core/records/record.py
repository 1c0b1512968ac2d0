"""The immutable base class of all cluster records."""

from typing import Annotated, Any, TypeVar

import msgspec

T = TypeVar("T")

UNLIMITED = 0xFFFFFFFF
"""An infinite time limit or count."""


Index = Annotated[T, "index"]
"""Marks a derived field, which is not stored but rebuilt when the state is loaded."""


def is_index(kind: Any) -> bool:
    """Return whether a field type is marked `Index`: derived data that is rebuilt instead of stored."""
    return getattr(kind, "__metadata__", None) == ("index",)


def restore_tuples(changes: dict[str, object]) -> dict[str, object]:
    """Return the changes with lists converted back to tuples, which the log decodes as lists."""
    return {name: tuple(value) if isinstance(value, list) else value for name, value in changes.items()}


def stored_names(record: type[msgspec.Struct]) -> dict[str, str]:
    """Map each attribute name of a record type to the name under which the field is stored and transmitted."""
    return dict(zip(record.__struct_fields__, record.__struct_encode_fields__, strict=True))


class Record(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """Base class of immutable records, which are compared by value and copied with `with_`.

    Records have no reference cycles, so they opt out of garbage collector tracking. With 100,000 jobs, a collection
    would otherwise take longer than a heartbeat interval.
    """

    def with_[R: Record](self: R, **changes: object) -> R:
        """Return a copy with some fields changed."""
        return msgspec.structs.replace(self, **changes)

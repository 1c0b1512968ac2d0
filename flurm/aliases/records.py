"""Construction of public records with the field names of earlier releases."""

from collections.abc import Callable
from typing import Any, ParamSpec, TypeVar

import msgspec

from flurm.aliases import translate_fields

_Params = ParamSpec("_Params")
_Record = TypeVar("_Record")
_construct: Any = msgspec.StructMeta.__call__


class AcceptsOldFields(msgspec.StructMeta):
    """The metaclass of a public record whose constructor also takes the former names of its fields.

    It adds one Python call to each construction. Decoding and copying a record do not go through it.
    """

    def __call__(cls, /, *args: Any, **fields: Any) -> Any:
        """Construct the record, translating field names only if the constructor rejects them."""
        try:
            return _construct(cls, *args, **fields)
        except TypeError:
            translated = translate_fields(cls, fields)
            if translated.keys() == fields.keys() or len(translated) < len(fields):
                raise
            return _construct(cls, *args, **translated)


def direct_constructor(record: Callable[_Params, _Record]) -> Callable[_Params, _Record]:
    """Return a record's constructor without the call that `AcceptsOldFields` adds, for code that runs once per job."""
    constructor: Callable[_Params, _Record] = _construct.__get__(record)
    return constructor

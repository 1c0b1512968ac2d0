"""Construction of public records with the field names of earlier releases."""

from typing import Any

import msgspec

from flurm.aliases import translate_fields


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


_construct = msgspec.StructMeta.__call__

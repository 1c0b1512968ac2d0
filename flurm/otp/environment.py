"""Typed dependencies that an application shares with its processes through `System.env`.

The application defines a subclass that declares each field once, with its type, an optional default and a description,
so that mypy catches unknown names. A process declares which environment it uses:

    class Kitchen(Environment):
        recipes: Recipes
        clock: Clock = time

    class Cook(GenServer[Kitchen]): ...  # self.system.env.recipes

An environment is neither a struct nor a dataclass, because a hot upgrade cannot change those. It lives as long as its
system, and fields that an upgrade adds take their class default. A new field without a default is reported by
`missing`, and the upgrade must be refused.
"""

from annotationlib import Format, get_annotations
from typing import Any, dataclass_transform

__all__ = ["Environment"]


@dataclass_transform(kw_only_default=True)
class Environment:
    """Base class for the dependencies that an application shares with its processes.

    Fields are passed as keyword arguments. Unknown or missing fields raise TypeError.
    """

    def __init__(self, **fields: Any) -> None:
        """Set the dependencies shared with actor processes; unknown or missing fields raise TypeError."""
        unknown = fields.keys() - _field_names(type(self))
        if unknown:
            raise TypeError(f"{type(self).__name__} got unknown fields: {', '.join(sorted(unknown))}")
        vars(self).update(fields)
        if missing := self.missing():
            raise TypeError(f"{type(self).__name__} is missing required fields: {', '.join(missing)}")

    def missing(self) -> list[str]:
        """Return the names of the fields that have neither a value nor a default."""
        return [name for name in _field_names(type(self)) if not hasattr(self, name)]


def _field_names(cls: type) -> dict[str, None]:
    """Return the annotated field names of a class and its bases, as an ordered set."""
    return {name: None for base in reversed(cls.__mro__) for name in get_annotations(base, format=Format.FORWARDREF)}

"""What an application gives its processes to work with: `System.env`, an instance of a class of the application's own.

The class names each field once, with its type, a default where it has one, and a word on what it is; mypy finds who
uses a name that is not there. A process says whose environment it has:

    class Kitchen(Environment):
        recipes: Recipes
        clock: Clock = time

    class Cook(GenServer[Kitchen]): ...  # self.system.env.recipes

It is neither a struct nor a dataclass: those are values, and newer code cannot change what a value is. An environment
lives as long as its system, through every upgrade, and has what newer code adds to its class by the default. A new
field without one is `missing`, and such an upgrade has to be refused.
"""

from __future__ import annotations

import inspect
from typing import Any, dataclass_transform

__all__ = ["Environment"]


@dataclass_transform(kw_only_default=True)
class Environment:
    """Base of an environment's class: made with its fields by name. Raises TypeError for wrong and missing names."""

    def __init__(self, **fields: Any) -> None:
        unknown = fields.keys() - _names(type(self))
        if unknown:
            raise TypeError(f"{type(self).__name__} got unknown fields: {', '.join(sorted(unknown))}")
        vars(self).update(fields)
        if missing := self.missing():
            raise TypeError(f"{type(self).__name__} is missing required fields: {', '.join(missing)}")

    def missing(self) -> list[str]:
        """Fields that have neither a value nor a default."""
        return [name for name in _names(type(self)) if not hasattr(self, name)]


def _names(cls: type) -> dict[str, None]:
    return {name: None for each in reversed(cls.__mro__) for name in inspect.get_annotations(each)}

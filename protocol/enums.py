"""A faster way to define the protocol's integer enums, whose 1,200 members every command creates at its start.

`class Color(IntEnum)` creates an ordinary subclass of `enum.IntEnum`, but skips the standard library's general handling
of each member. A member is a name that starts with a capital letter. Its value is an integer, or a tuple of arguments
for `__new__`. This fills private tables of `enum`, so Python releases that have not been checked use `enum.IntEnum`.
"""

import enum
import sys
from typing import TYPE_CHECKING, Any

__all__ = ["IntEnum"]


class _EnumBuilder(type):
    """The metaclass that turns a class body into a subclass of `enum.IntEnum`."""

    def __new__(cls, name: str, bases: tuple[type, ...], namespace: dict[str, Any]) -> Any:
        """Create an enum with the methods in `namespace`, and then add its members."""
        members = {key: namespace.pop(key) for key in list(namespace) if key[0].isupper()}
        body = enum.EnumType.__prepare__(name, (enum.IntEnum,))
        body.update(namespace)
        result: Any = enum.EnumType(name, (enum.IntEnum,), body)
        create = namespace.get("__new__", int.__new__)
        names, by_name, by_value = result._member_names_, result._member_map_, result._value2member_map_
        for key, value in members.items():
            member = create(result, *value) if isinstance(value, tuple) else create(result, value)
            member._value_, member._name_ = int(member), key
            member.__objclass__, member._sort_order_ = result, len(names)
            by_name[key] = canonical = by_value.setdefault(member._value_, member)
            if canonical is member:
                names.append(key)
            type.__setattr__(result, key, canonical)
        return result


if TYPE_CHECKING or sys.version_info >= (3, 13):
    from enum import IntEnum
else:
    IntEnum = type.__new__(_EnumBuilder, "IntEnum", (), {})

"""Regular expressions that are compiled on first use, because each can add a millisecond to a command."""

import re
from typing import cast


def lazy_pattern(pattern: str, flags: int = 0) -> re.Pattern[str]:
    """Return an object with the methods of `re.compile(pattern, flags)`. The functions of `re` do not accept it."""
    return cast("re.Pattern[str]", _LazyPattern(pattern, flags))


class _LazyPattern:
    """A stand-in for a compiled pattern."""

    def __init__(self, pattern: str, flags: int) -> None:
        """Store the arguments for `re.compile`."""
        self._arguments = pattern, flags

    def __getattr__(self, name: str) -> object:
        """Return an attribute of the compiled pattern, and keep it for later calls."""
        value = vars(self)[name] = getattr(re.compile(*self._arguments), name)
        return value

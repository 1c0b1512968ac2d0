"""Log levels that can be changed at run time, globally and per module.

Filtering has two stages. structlog's filter cheaply drops events below the lowest level in use, and the
`filter_by_module_level` processor then checks the module's level. A package's level applies to its modules, and the
longest matching name wins.
"""

import functools
import logging
from collections.abc import MutableMapping
from typing import Any

import structlog

LEVEL_NAMES = ("debug", "info", "warning", "error", "critical")


class NamedLogger(structlog.PrintLogger):
    """A structlog logger that records the name of its module."""

    def __init__(self, stream: Any, name: str) -> None:
        """Create a logger that prints to `stream`; `name` is the module whose log level applies to it."""
        super().__init__(stream)
        self.module = name


class LogLevels:
    """The global log level and the per-module overrides."""

    def __init__(self, level: str = "info") -> None:
        """Record the global log level, with no per-module overrides and without configuring structlog."""
        self.level = level
        self.modules: dict[str, str] = {}

    def set(self, level: str | None, module: str | None = None) -> None:
        """Set a module's log level, or the global level if `module` is None.

        A `level` of None removes the module's override. Raises ValueError for an invalid level.
        """
        if level is not None:
            level = level.lower()
            level_number(level)
        if module is None:
            if level is None:
                raise ValueError("the global log level can be changed but not unset")
            self.level = level
        elif level is None:
            self.modules.pop(module, None)
        else:
            self.modules[module] = level
        lowest = min(level_number(name) for name in (self.level, *self.modules.values()))
        structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(lowest))

    def effective_level(self, module: str) -> int:
        """Return the numeric log level that applies to a module."""
        for name in _matching_names(module):
            if name in self.modules:
                return level_number(self.modules[name])
        return level_number(self.level)

    def __str__(self) -> str:
        """Format the global log level and each module's override as a two-column table."""
        overrides = "".join(f"\n{module:<32} {level}" for module, level in sorted(self.modules.items()))
        return f"{'everything':<32} {self.level}{overrides}"


@functools.lru_cache(maxsize=1024)
def _matching_names(module: str) -> list[str]:
    """Return the names of a module and of its packages, the most specific first."""
    return [module.rsplit(".", depth)[0] for depth in range(module.count(".") + 1)]


def level_number(level: str) -> int:
    """Convert a level name to its `logging` number. Raises ValueError, listing the valid names."""
    if level not in LEVEL_NAMES:
        raise ValueError(f"unknown log level {level!r}; expected one of {', '.join(LEVEL_NAMES)}")
    number: int = getattr(logging, level.upper())
    return number


LEVELS = LogLevels()
"""The log levels are process-wide, like structlog's configuration."""


def filter_by_module_level(logger: Any, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Drop an event that is below its module's log level. This is a structlog processor."""
    if LEVELS.modules and level_number(event.get("level", method)) < LEVELS.effective_level(
        getattr(logger, "module", "")
    ):
        raise structlog.DropEvent
    return event

"""The JSON and YAML functions of the `slurm` table.

Imports nothing from FLURM, because the burst buffer call process cannot.
"""

import json
from collections.abc import Iterator
from itertools import count
from typing import Any

MAX_VALUES = 200_000
"""Bounds one conversion. Scripts parse users' text, and a few YAML aliases can stand for billions of values."""
_FUNCTIONS = b"""
local convert, error = ..., error
for _, name in ipairs({"from_json", "from_yaml", "to_json", "to_yaml"}) do
    slurm[name] = function(value)
        local result, failure = convert(name, value)
        if failure then error(failure, 2) end
        return result
    end
end
"""


def add_serializers(lupa: Any, lua: Any) -> None:
    """Add `to_json`, `from_json`, `to_yaml` and `from_yaml` to the `slurm` table of a runtime."""

    def convert(name: bytes, value: Any) -> tuple[Any, bytes | None]:
        """Run the named function, and return (result, None) or (None, error message)."""
        try:
            data = _from_lua(lupa, value, count())
            return _to_lua(lua, _CONVERSIONS[name](data), count()), None
        except (ValueError, TypeError, RecursionError, OverflowError) as error:
            return None, f"slurm.{name.decode()} failed: {error}".encode(errors="replace")

    lua.eval(b"loadstring or load")(_FUNCTIONS, b"=slurm")(convert)


def _count_value(counter: Iterator[int]) -> None:
    """Raise ValueError once a conversion exceeds `MAX_VALUES`."""
    if next(counter) > MAX_VALUES:
        raise ValueError(f"more than {MAX_VALUES} values")


def _from_lua(lupa: Any, value: Any, counter: Iterator[int]) -> Any:
    """Convert a Lua value to Python. A table with the keys 1 to n becomes a list."""
    _count_value(counter)
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    if isinstance(value, int | float | None):
        return value
    if lupa.lua_type(value) != "table":
        raise TypeError(f"cannot convert a {lupa.lua_type(value)}")
    items = {_from_lua(lupa, key, counter): _from_lua(lupa, item, counter) for key, item in value.items()}
    indexes = range(1, len(items) + 1)
    if items and all(index in items for index in indexes):
        return [items[index] for index in indexes]
    return {str(key): item for key, item in items.items()}


def _to_lua(lua: Any, value: Any, counter: Iterator[int]) -> Any:
    """Convert parsed data to Lua. Lists start at 1."""
    _count_value(counter)
    if isinstance(value, dict | list):
        pairs = value.items() if isinstance(value, dict) else enumerate(value, 1)
        return lua.table_from({_to_lua(lua, key, counter): _to_lua(lua, item, counter) for key, item in pairs})
    if isinstance(value, int) and abs(value) >= 1 << 63:
        return float(value)
    return value.encode(errors="replace") if isinstance(value, str) else value


def _from_yaml(text: Any) -> Any:
    """Parse YAML. As in Slurm, every scalar is a string. Raises ValueError or TypeError."""
    import yaml

    if not isinstance(text, str):
        raise TypeError("expected a string")
    try:
        return yaml.load(text, yaml.BaseLoader)  # noqa: S506  # This loader builds only strings, lists and dicts.
    except yaml.YAMLError as error:
        raise ValueError(error) from error


def _to_yaml(data: Any) -> str:
    """Format data as a YAML document."""
    import yaml

    return yaml.safe_dump(data, allow_unicode=True)


def _to_json(data: Any) -> str:
    """Format data as compact JSON."""
    return json.dumps(data, ensure_ascii=False, allow_nan=False, separators=(",", ":"), sort_keys=True)


_CONVERSIONS: dict[bytes, Any] = {
    b"from_json": json.loads,
    b"from_yaml": _from_yaml,
    b"to_json": _to_json,
    b"to_yaml": _to_yaml,
}

"""The [flurm] table of a flurm.toml with the place of each key, so that every message names file and line."""

import datetime
import re
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import flurm.config.settings as settings
from flurm.config.errors import ConfigError, nearest
from flurm.config.meant import key_meant, line_meant
from flurm.config.toml_lines import Path as KeyPath
from flurm.config.toml_lines import locate, nearest_line

__all__ = ["Source", "short"]


class Source:
    """The [flurm] table of a file, with the place of each key for messages."""

    def __init__(self, name: str, table: dict[str, Any], lines: dict[KeyPath, int]) -> None:
        self.name, self.table, self.lines = name, table, lines
        self.overridden: set[KeyPath] = set()

    @classmethod
    def read(cls, path: str | Path | None) -> "Source":
        """Read the file at path; None gives an empty table."""
        if path is None:
            return cls("defaults", {}, {})
        text = _text_of(path)
        try:
            document = tomllib.loads(text)
        except tomllib.TOMLDecodeError as error:
            place = re.search(r" \(at line (\d+), column \d+\)", str(error))
            what = str(error).replace(place[0], "") if place else str(error)
            line = int(place[1]) if place else None
            hint = line_meant(text.split("\n")[line - 1]) if line else None
            raise ConfigError(f"not TOML: {what}", file=str(path), line=line, suggestion=hint) from error
        return cls(str(path), _flurm_table(document, str(path), locate(text)), locate(text))

    def override(self, overrides: Mapping[str, object]) -> None:
        """Lay overrides, dotted key -> value, over the table."""
        for dotted, value in overrides.items():
            *above, last = dotted.split(".")
            table = self.table
            for part in above:
                table = table.setdefault(part, {})
            table[last] = value
            self.overridden.add((*above, last))

    def error(self, expected: str, path: KeyPath, value: object = None, hint: str | None = None) -> ConfigError:
        """Return the error that what stands at path (below [flurm]) is wrong."""
        dotted = ".".join(str(part) if isinstance(part, str) else f"[{part}]" for part in path).replace(".[", "[")
        if path in self.overridden:
            return ConfigError(expected, file="overrides", key=dotted, value=value, suggestion=hint)
        line = nearest_line(self.lines, ("flurm", *path))
        return ConfigError(expected, file=self.name, line=line, key=dotted, value=value, suggestion=hint)

    def values(
        self, table: Mapping[str, Any], keys: tuple[settings.Key, ...], at: KeyPath, other: tuple[str, ...]
    ) -> dict:
        """Return attribute -> parsed value of what table holds; other names keys that the caller reads."""
        known = {each.name: each for each in keys}
        found: dict[str, object] = {}
        for name, value in table.items():
            if name in other:
                continue
            if name not in known:
                raise self.error("unknown key", (*at, name), short(value), key_meant(name, keys, other))
            if isinstance(value, datetime.time):  # to TOML 02:00:00 is a time of day
                raise self.error(
                    "put this value in quotes; without them, TOML reads it as a time of day", (*at, name), str(value)
                )
            try:
                found[known[name].target] = known[name].parse(value)
            except ValueError as wrong:
                raise self.error(str(wrong), (*at, name), value) from None
        return found

    def tables(self, name: str) -> list[dict[str, Any]]:
        """Return the tables of [[flurm.name]]."""
        found = self.table.get(name, [])
        if not isinstance(found, list) or not all(isinstance(each, dict) for each in found):
            raise self.error(f"expected tables [[flurm.{name}]]", (name,), short(found))
        return found


def short(value: object) -> object:
    """Return value for a message; a table is not shown."""
    return (
        None if isinstance(value, dict) or (isinstance(value, list) and value and isinstance(value[0], dict)) else value
    )


def _text_of(path: str | Path) -> str:
    try:
        return Path(path).read_text(encoding="utf-8-sig")
    except OSError as error:
        raise ConfigError(f"cannot read the file: {error.strerror}", file=str(path)) from error
    except UnicodeDecodeError as error:
        raise ConfigError("not TOML: expected UTF-8 text", file=str(path)) from error


def _flurm_table(document: dict[str, Any], file: str, lines: dict[KeyPath, int]) -> dict[str, Any]:
    """Return the [flurm] table, which is all that the file may hold."""
    names = [*(each.name for each in settings.CLUSTER), *settings.CLUSTER_TABLES]
    for name, value in document.items():
        if name == "flurm" and isinstance(value, dict):
            continue
        hint = f"{name} under [flurm]" if name in names else nearest(name, ["flurm", *names])
        if name in names and short(value) is None:
            hint = f"[flurm.{name}]" if isinstance(value, dict) else f"[[flurm.{name}]]"
        raise ConfigError(
            "unknown key", file=file, line=nearest_line(lines, (name,)), key=name, value=short(value), suggestion=hint
        )
    return document.get("flurm", {})

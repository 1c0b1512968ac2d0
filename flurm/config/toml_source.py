"""Reads the [flurm] table of flurm.toml and tracks key locations, so that errors give file and line."""

import datetime
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import flurm.config.settings as settings
import flurm.config.suggestions as suggestions
import flurm.config.toml_lines as toml_lines
from flurm.config.errors import ConfigError, closest_match
from flurm.util import bounded_toml


class TomlSource:
    """The [flurm] table of a configuration file, with the line of each key for error messages."""

    def __init__(self, name: str, table: dict[str, Any], lines: dict[toml_lines.Path, int]) -> None:
        """Wrap the parsed [flurm] table of the file `name`. `lines` maps key paths to line numbers."""
        self.name, self.table, self.lines = name, table, lines
        self.overridden: set[toml_lines.Path] = set()
        self._inherited: dict[toml_lines.Path, TomlSource] = {}

    @classmethod
    def read(cls, path: str | Path | None) -> TomlSource:
        """Parse the flurm.toml at `path`, or return an empty source for None. Raises ConfigError."""
        if path is None:
            return cls("defaults", {}, {})
        return cls.parse(_read_text(path), path)

    @classmethod
    def parse(cls, text: str, path: str | Path) -> TomlSource:
        """Parse flurm.toml text, naming `path` in errors. Raises ConfigError."""
        try:
            document = bounded_toml.loads(text)
        except bounded_toml.TomlError as error:
            location = re.search(r" \(at line (\d+), column \d+\)", str(error))
            message = str(error).replace(location[0], "") if location else str(error)
            line = int(location[1]) if location else None
            hint = suggestions.suggest_line(text.split("\n")[line - 1]) if line else None
            raise ConfigError(f"not TOML: {message}", file=str(path), line=line, suggestion=hint) from error
        lines = toml_lines.locate_keys(text)
        return cls(str(path), _flurm_table(document, str(path), lines), lines)

    def inherit(self, parent: TomlSource) -> None:
        """Add the keys of `parent` that are not set here, also within tables. Errors about them name `parent`."""
        for key, value in parent.table.items():
            if key not in self.table:
                self.table[key], self._inherited[key,] = value, parent
            elif isinstance(value, dict) and isinstance(own := self.table[key], dict):
                self._inherited |= {(key, name): parent for name in value if name not in own}
                self.table[key] = value | own

    def override(self, overrides: Mapping[str, object]) -> None:
        """Overwrite values in flurm.toml's [flurm] table, given by dotted key such as "slurmd.cpus"."""
        for dotted, value in overrides.items():
            *parents, last = dotted.split(".")
            table = self.table
            for part in parents:
                table = table.setdefault(part, {})
            table[last] = value
            self.overridden.add((*parents, last))

    def error(self, expected: str, path: toml_lines.Path, value: object = None, hint: str | None = None) -> ConfigError:
        """Build a ConfigError with the file and line of the key at `path`, which is relative to [flurm]."""
        dotted = ".".join(str(part) if isinstance(part, str) else f"[{part}]" for part in path).replace(".[", "[")
        if path in self.overridden:
            return ConfigError(expected, file="overrides", key=dotted, value=value, suggestion=hint)
        if parent := self._inherited.get(path[:1]) or self._inherited.get(path[:2]):
            return parent.error(expected, path, value, hint)
        line = toml_lines.nearest_line(self.lines, ("flurm", *path))
        return ConfigError(expected, file=self.name, line=line, key=dotted, value=value, suggestion=hint)

    def parse_table(
        self,
        table: Mapping[str, Any],
        keys: tuple[settings.Key, ...],
        key_path: toml_lines.Path,
        skipped: tuple[str, ...],
    ) -> dict[str, Any]:
        """Return a table's parsed values by attribute. Raises ConfigError for an unknown key or invalid value.

        `skipped` names the keys that the caller parses itself.
        """
        known = {key.name: key for key in keys}
        values: dict[str, object] = {}
        for name, value in table.items():
            if name in skipped:
                continue
            if name not in known:
                raise self.error(
                    "unknown key", (*key_path, name), display_value(value), suggestions.suggest_key(name, keys, skipped)
                )
            if isinstance(value, datetime.time):  # TOML reads 02:00:00 as a time of day.
                raise self.error(
                    "put this value in quotes; without them, TOML reads it as a time of day",
                    (*key_path, name),
                    str(value),
                )
            try:
                values[known[name].target] = known[name].parse(value)
            except ValueError as error:
                raise self.error(str(error), (*key_path, name), value) from None
        return values

    def tables(self, name: str) -> list[dict[str, Any]]:
        """Return the array of tables [[flurm.<name>]]. Raises ConfigError if the key has another type."""
        tables = self.table.get(name, [])
        if not isinstance(tables, list) or not all(isinstance(table, dict) for table in tables):
            raise self.error(f"expected tables [[flurm.{name}]]", (name,), display_value(tables))
        return tables


def display_value(value: object) -> object:
    """Return a value for an error message, or None if it is a table or an array of tables."""
    return (
        None if isinstance(value, dict) or (isinstance(value, list) and value and isinstance(value[0], dict)) else value
    )


def _read_text(path: str | Path) -> str:
    """Read a TOML file as UTF-8 without its byte order mark. Raises ConfigError on failure."""
    try:
        return Path(path).read_text(encoding="utf-8-sig")
    except OSError as error:
        raise ConfigError(f"cannot read the file: {error.strerror}", file=str(path)) from error
    except UnicodeDecodeError as error:
        raise ConfigError("not TOML: expected UTF-8 text", file=str(path)) from error


def _flurm_table(document: dict[str, Any], file: str, lines: dict[toml_lines.Path, int]) -> dict[str, Any]:
    """Return the [flurm] table. Raises ConfigError if the document has any other top-level key."""
    names = [*(key.name for key in settings.CLUSTER), *settings.CLUSTER_TABLES]
    for name, value in document.items():
        if name == "flurm" and isinstance(value, dict):
            continue
        hint = f"{name} under [flurm]" if name in names else closest_match(name, ["flurm", *names])
        if name in names and display_value(value) is None:
            hint = f"[flurm.{name}]" if isinstance(value, dict) else f"[[flurm.{name}]]"
        raise ConfigError(
            "unknown key",
            file=file,
            line=toml_lines.nearest_line(lines, (name,)),
            key=name,
            value=display_value(value),
            suggestion=hint,
        )
    flurm_table: dict[str, Any] = document.get("flurm", {})
    return flurm_table

"""Parses logical lines into settings and records according to a grammar, collecting all errors.

A line holds one Key=Value. A line that starts with a record key such as NodeName may add that record's keys in any
order. Keys are case-insensitive, and whitespace around "=" is ignored. As in Slurm, "+=", "-=", "*=" and "/=" mean "=".
A value ends at whitespace unless it is in double quotes, which may enclose anything except a double quote.

The last occurrence of a key wins. A record named DEFAULT sets defaults for later records until another overrides them.
Values are validated but remain text; this module does not interpret them.
"""

import re
from collections.abc import Iterable, Iterator

import msgspec

from flurm.config.errors import ConfigError, closest_match
from flurm.config.slurmconf.keys import Grammar, Key, RecordKind
from flurm.config.slurmconf.lexer import FileReader, Lexer, LogicalLine

_UNSUPPORTED_RECORDS = {
    ("slurm.conf", "frontendname"): "front-end nodes are not supported; remove this line and run a daemon on each node",
    ("topology.conf", "ringname"): "ring topologies are not supported; describe the network as a tree or as blocks",
}
_PAIR = re.compile(r"\s*([A-Za-z0-9_.]+)\s*([-+*/]?)=\s*(?:\"([^\"]*)\"(?=\s|$)|(\S+))")


class Setting(msgspec.Struct, frozen=True):
    """One Key=Value of a Slurm configuration file, with its location.

    The key has Slurm's spelling and the value is unquoted.
    """

    key: str
    value: str
    file: str
    line: int

    def error(self, expected: str, suggestion: str | None = None) -> ConfigError:
        """Build a ConfigError with this setting's location, key and value."""
        return ConfigError(
            expected, file=self.file, line=self.line, key=self.key, value=self.value, suggestion=suggestion
        )


class Record(msgspec.Struct, frozen=True):
    """A record line such as NodeName: its name and its settings, with the active DEFAULT values merged in."""

    name: Setting
    settings: dict[str, Setting]

    def text(self, key: str) -> str | None:
        """Return the value of a key on this configuration line or its DEFAULT line, or None if unset."""
        setting = self.settings.get(key)
        return None if setting is None else setting.value


class ParsedFile(msgspec.Struct):
    """A parsed configuration file: its settings in file order, records by type, errors and warnings."""

    path: str
    settings: list[Setting] = msgspec.field(default_factory=list)
    records: dict[str, list[Record]] = msgspec.field(default_factory=dict)
    errors: list[ConfigError] = msgspec.field(default_factory=list)
    warnings: list[str] = msgspec.field(default_factory=list)
    included: list[str] = msgspec.field(default_factory=list)
    defaults: dict[str, dict[str, Setting]] = msgspec.field(default_factory=dict)
    """The DEFAULT values of each record type at the end of the file."""

    def effective_settings(self) -> dict[str, Setting]:
        """Return the effective setting for each key, which is the last one, as in Slurm."""
        return {setting.key: setting for setting in self.settings}

    def occurrences(self, key: str) -> list[Setting]:
        """Return all settings of `key`, in file order."""
        return [setting for setting in self.settings if setting.key == key]

    def require_valid(self) -> ParsedFile:
        """Return this file, or raise a ConfigError that lists all of its errors."""
        if self.errors:
            raise ConfigError.combine(self.errors)
        return self


def parse_file(path: str, grammar: Grammar, files: FileReader | None = None) -> ParsedFile:
    """Parse a Slurm configuration file and its includes. Errors are kept in the result, not raised."""
    lexer = Lexer(files)
    return _parse_lines(lexer, lexer.lines(path), path, grammar)


def parse_text(text: str, grammar: Grammar, path: str = "slurm.conf", files: FileReader | None = None) -> ParsedFile:
    """Parse `text` as the Slurm configuration file `path`. Errors are kept in the result, not raised."""
    lexer = Lexer(files)
    return _parse_lines(lexer, lexer.lines_from_text(text, path), path, grammar)


def _parse_lines(lexer: Lexer, lines: Iterable[LogicalLine], path: str, grammar: Grammar) -> ParsedFile:
    """Parse the `lines` that `lexer` yields for a Slurm configuration file, collecting all errors."""
    result = ParsedFile(
        path, records={kind: [] for kind in grammar.records}, errors=lexer.errors, included=lexer.included
    )
    parser = _LineParser(grammar, result)
    for line in lines:
        parser.parse_line(line)
    return result


class _LineParser:
    """A parser that adds lines to a `ParsedFile` one at a time and tracks the active DEFAULT values."""

    def __init__(self, grammar: Grammar, result: ParsedFile) -> None:
        """Prepare to parse Slurm configuration lines into `result`, resetting its DEFAULT values."""
        self.grammar, self.result = grammar, result
        result.defaults = {kind: {} for kind in grammar.records}
        self._seen: dict[str, Setting] = {}

    def parse_line(self, line: LogicalLine) -> None:
        """Add one Slurm configuration line's setting or record to the parsed file, or record its errors."""
        pairs = list(self._split_pairs(line))
        if not pairs:
            return
        (name, value), *rest = pairs
        if reason := _UNSUPPORTED_RECORDS.get((self.grammar.file, name.lower())):
            self.result.errors.append(Setting(name, value, line.file, line.number).error(reason))
            return
        record_kind = self.grammar.record(name)
        if record_kind is not None:
            self._add_record(record_kind, Setting(record_kind.name, value, line.file, line.number), rest)
            return
        if not self._parse_setting(name, value, line) and self.grammar.key(name) is not None:
            return
        for extra, extra_value in rest:
            if name.lower() == self.grammar.leading_key.lower() and self.grammar.record(extra) is None:
                self._parse_setting(extra, extra_value, line)
                continue
            expected = f"this key must be on its own line, but it follows {name}"
            error = ConfigError(expected, file=line.file, line=line.number, key=extra, value=extra_value)
            self.result.errors.append(error)

    def _parse_setting(self, name: str, value: str, line: LogicalLine) -> bool:
        """Validate and store a top-level setting, and return whether it was accepted."""
        key = self.grammar.key(name)
        if key is None:
            self._report_unknown_key(name, value, line, self.grammar.names(), "")
        elif self._validate(setting := Setting(key.name, value, line.file, line.number), key):
            self._add_setting(setting, key)
            return True
        return False

    def _add_setting(self, setting: Setting, key: Key) -> None:
        """Store a valid setting with full plugin names, and warn if it overrides an earlier one."""
        previous = self._seen.get(key.name)
        if previous is not None and not key.repeated:
            location = f"{setting.file}:{setting.line}"
            self.result.warnings.append(
                f"{location}: {key.name} is set more than once; this line overrides the earlier value"
            )
        self._seen[key.name] = setting
        self.result.settings.append(msgspec.structs.replace(setting, value=key.qualify_plugins(setting.value)))

    def _add_record(self, kind: RecordKind, name: Setting, pairs: list[tuple[str, str]]) -> None:
        """Validate and store a line such as NodeName=..., or update the defaults if it is named DEFAULT."""
        values: dict[str, Setting] = {}
        line = LogicalLine(name.file, name.line, "")
        for key_name, value in pairs:
            key = kind.key(key_name)
            if key is None:
                self._report_unknown_key(key_name, value, line, kind.names(), f" in a {kind.name} line")
            elif self._validate(setting := Setting(key.name, value, name.file, name.line), key):
                if key.name in values:
                    location = f"{name.file}:{name.line}"
                    self.result.warnings.append(
                        f"{location}: {key.name} is set more than once on this line; the last value is used"
                    )
                values[key.name] = setting
        if kind.has_defaults and name.value.upper() == "DEFAULT":
            self.result.defaults[kind.name] |= values
        else:
            self.result.records[kind.name].append(Record(name, self.result.defaults[kind.name] | values))

    def _validate(self, setting: Setting, key: Key) -> bool:
        """Return whether the value is valid for the key, recording an error if it is not."""
        try:
            key.kind.parse(key.qualify_plugins(setting.value))
        except ValueError as error:
            self.result.errors.append(setting.error(str(error)))
            return False
        return True

    def _report_unknown_key(self, name: str, value: str, line: LogicalLine, names: list[str], context: str) -> None:
        """Record an "unknown key" configuration error that suggests the closest of the valid `names`.

        `context` is appended to the message, as in " in a NodeName line".
        """
        error = ConfigError(
            f"unknown key{context}",
            file=line.file,
            line=line.number,
            key=name,
            value=value,
            suggestion=closest_match(name, names),
        )
        self.result.errors.append(error)

    def _split_pairs(self, line: LogicalLine) -> Iterator[tuple[str, str]]:
        """Yield the (key, value) pairs of a line. Record an error and stop at the first malformed one."""
        position, text = 0, line.text.rstrip()
        while position < len(text):
            match = _PAIR.match(text, position)
            if match is None:
                rest = text[position:].strip()
                token = rest.split(maxsplit=1)[0]
                expected = f"expected Key=Value, found {token!r}"
                if token.endswith("=") and len(token) > 1:
                    expected = f"expected a value after {token}"
                self.result.errors.append(ConfigError(expected, file=line.file, line=line.number))
                return
            yield match[1], match[3] if match[3] is not None else match[4]
            position = match.end()

"""Configuration errors with enough detail to fix them without the manual.

An error gives the file, line, key, value and expected value, and suggests a correction for a misspelled name.
`ConfigError` always means a mistake in the configuration, never a bug in FLURM.
"""

import difflib
from collections.abc import Iterable, Sequence


class ConfigError(Exception):
    """An invalid configuration. `str()` gives one printable line for each mistake.

    Attributes:
        file: The path as given, or "overrides" or "defaults".
        line: The 1-based line number, or None if unknown.
        key: The dotted name of the key.
        value: The value as written.
        expected: A description of the valid values.
        suggestion: The closest valid name, or None if none is close.
        all: The individual errors, in file order.
    """

    def __init__(
        self,
        expected: str,
        *,
        file: str = "defaults",
        line: int | None = None,
        key: str | None = None,
        value: object = None,
        suggestion: str | None = None,
    ) -> None:
        """Describe one configuration mistake and format its message.

        `expected` says what is wrong or which values are valid. `file` and `line` locate the `key` and its `value`, and
        `suggestion` is the valid name closest to a misspelled one.
        """
        self.expected, self.file, self.line = expected, file, line
        self.key, self.value, self.suggestion = key, value, suggestion
        self.all: tuple[ConfigError, ...] = (self,)
        super().__init__(self._format_message())

    @classmethod
    def combine(cls, errors: Sequence[ConfigError]) -> ConfigError:
        """Combine errors into one that has a line for each and the location of the first."""
        flattened = tuple(single for error in errors for single in error.all)
        first = flattened[0]
        if len(flattened) == 1:
            return first
        combined = cls(
            first.expected,
            file=first.file,
            line=first.line,
            key=first.key,
            value=first.value,
            suggestion=first.suggestion,
        )
        combined.all, combined.args = flattened, ("\n".join(map(str, flattened)),)
        return combined

    def _format_message(self) -> str:
        """Format the error as `file:line: key = value: expected; did you mean X?`, without unknown parts."""
        location = self.file if self.line is None else f"{self.file}:{self.line}"
        subject = (
            ""
            if self.key is None
            else f"{self.key}: "
            if self.value is None
            else f"{self.key} = {self._format_value()}: "
        )
        hint = "" if self.suggestion is None else f"; did you mean {self.suggestion}?"
        return f"{location}: {subject}{self.expected}{hint}"

    def _format_value(self) -> str:
        """Return the repr of the invalid configuration value, shortened to 80 characters."""
        text = repr(self.value)
        return text if len(text) <= 80 else f"{text[:30]}...{text[-47:]}"  # The end of a path is the most useful part.


def closest_match(name: str, names: Iterable[str]) -> str | None:
    """Return the entry of `names` most similar to `name`, ignoring case, or None if none is close."""
    by_lower = {candidate.lower(): candidate for candidate in names}
    matches = difflib.get_close_matches(name.lower(), by_lower, n=1, cutoff=0.6)
    return by_lower[matches[0]] if matches else None

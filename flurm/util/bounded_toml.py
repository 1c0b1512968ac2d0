"""Parses TOML in time and memory that are linear in its length.

`tomllib` recurses into nested values, needs quadratic memory for a dotted key, and accepts integers that Python refuses
to print. One scan rejects such text before the parser sees it.
"""

import re
import tomllib
from typing import Any

MAX_DEPTH = 12
"""The limit on the parts of a dotted key, and on the nesting of arrays and inline tables."""
MAX_WORD_LENGTH = 1000
"""The limit on a number or an unquoted key."""
# Closing quotes are optional, so that an unfinished string is scanned only once.
TOKEN = re.compile(
    r'"""(?:[^"\\]|\\[\s\S]|"(?!""))*+"{0,5}|"(?:[^"\\\n]|\\.)*+"?'
    r"|'''(?:[^']|'(?!''))*+'{0,5}|'[^'\n]*+'?"
    r"|#.*|(?P<word>[\w-]+)|(?P<dot>\.)|(?P<open>[\[{])|(?P<close>[\]}])|(?P<separator>[=,\n])"
)


class TomlError(ValueError):
    """Text that is not TOML or exceeds a limit. As in `tomllib`, the message ends with the position."""


def loads(text: str) -> dict[str, Any]:
    """Parse a TOML document. Raises TomlError."""
    check_limits(text)
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise TomlError(str(error)) from error


def check_limits(text: str) -> None:
    """Raise TomlError if the text has a key, number or nested value that is too large to parse."""
    depth = dots = 0
    for token in TOKEN.finditer(text):
        match token.lastgroup:
            case "word" if len(token[0]) > MAX_WORD_LENGTH:
                raise _error(f"a key or number has more than {MAX_WORD_LENGTH} characters", token)
            case "dot" if (dots := dots + 1) >= MAX_DEPTH:
                raise _error(f"a dotted key has more than {MAX_DEPTH} parts", token)
            case "open" if (depth := depth + 1) > MAX_DEPTH:
                raise _error(f"a value is nested more than {MAX_DEPTH} levels deep", token)
            case "close":
                depth = max(depth - 1, 0)
            case "separator":
                dots = 0


def _error(problem: str, token: re.Match[str]) -> TomlError:
    lines = token.string[: token.start()].split("\n")
    return TomlError(f"{problem} (at line {len(lines)}, column {len(lines[-1]) + 1})")

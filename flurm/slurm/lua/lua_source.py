"""Inspection of a Lua script's text."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

_COMMENT_OR_STRING = re.compile(
    r"""--\[(=*)\[.*?\]\1\] | --[^\n]*
    | \[(=*)\[(?P<long>.*?)\]\2\]
    | "(?P<double>(?:\\.|[^"\\])*)" | '(?P<single>(?:\\.|[^'\\])*)'""",
    re.DOTALL | re.VERBOSE,
)
_RESULT_USED = r"(?:[=(,{]|\b(?:if|elseif|while|until|not|and|or|return))\s*"
_VERSION_DEPENDENT = {
    rf"{_RESULT_USED}(os\.execute)\b": "returns a number in Lua 5.1, which counts as true even if the command failed",
    r"(?<![\w.:])(table\.(?:unpack|pack|move)|math\.(?:tointeger|type|maxinteger|mininteger)"
    r"|string\.(?:pack|unpack)|utf8\.\w+|bit32\.\w+|rawlen)\b": "does not exist in Lua 5.1",
    r"(?<![\w.:])(load)\s*\(": "does not accept a string in Lua 5.1",
    r"""(?::)(read)\s*\(?\s*["'][alLn]""": "needs a format that starts with * in Lua 5.1",
}
_PIPE_STATUS = "does not return the exit status of an io.popen command in Lua 5.1"
_TRACE_FILES = b"""
local chunk, files, getinfo, sethook, pcall = ..., {}, debug.getinfo, debug.sethook, pcall
sethook(function() files[getinfo(2, "S").source] = true end, "c")
local ok, result = pcall(chunk)
sethook()
return ok, result, files
"""


def run_main_chunk(lua: Any, chunk: Any) -> tuple[Any, list[str]]:
    """Run a script's top level. Return its result and the string literals of all files that ran. Raises ValueError."""
    ok, result, names = lua.eval(b"loadstring or load")(_TRACE_FILES, b"=slurm")(chunk)
    if not ok:
        raise ValueError(result.decode(errors="replace") if isinstance(result, bytes) else str(result))
    literals = []
    for name in names:
        with suppress(OSError):  # A script can give a chunk any name.
            if name.startswith(b"@"):
                literals += string_literals(Path(os.fsdecode(name[1:])).read_bytes())
    return result, literals


def string_literals(text: bytes) -> list[str]:
    """Return the contents of a Lua script's string literals."""
    matches = _COMMENT_OR_STRING.finditer(text.decode(errors="replace"))
    return [match[match.lastgroup] for match in matches if match.lastgroup]


def version_dependent_calls(text: bytes) -> Iterator[tuple[int, str]]:
    """Yield (line, explanation) for the calls that behave differently in Lua 5.1 than in later versions."""
    code = _COMMENT_OR_STRING.sub(_blank, re.sub(r"\r\n?", "\n", text.decode(errors="replace")))
    rules = dict(_VERSION_DEPENDENT)
    for pipe in re.findall(r"(\w+)(?:\s*,\s*\w+)*\s*=\s*(?:assert\s*\(\s*)?io\.popen\b", code):
        rules[rf"{_RESULT_USED}({pipe}:close|io\.close(?=\s*\(\s*{pipe}\b))"] = _PIPE_STATUS
    for pattern, explanation in rules.items():
        for match in re.finditer(pattern, code):
            yield code.count("\n", 0, match.start(1)) + 1, f"{match[1]} {explanation}"


def _blank(match: re.Match[str]) -> str:
    """Remove a comment, or all but the first character of a string, keeping the line numbers."""
    kept = f'"{match[match.lastgroup][:1].strip()}"' if match.lastgroup else " "
    return kept + "\n" * match[0].count("\n")

"""One call of a function of burst_buffer.lua, in a process of its own: as in Slurm, the script is loaded for each.

The variable CALL names a file with what is to be called, as `actors.programs.buffers` writes it; other variables name
the files that the function is given. Into the file ANSWER goes a JSON object a line: {"log": level, "text": ...} for
what the script logs, and at last {"failed": ..., "text": ..., "path_file": ...}, or {"error": ...} where the function
has not returned. The script's programs do not see those variables.
Standard library, lupa and `lua_runtime` beside it only; started without site packages.
"""

from __future__ import annotations

import ctypes
import json
import os
import signal
import struct
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

MOST_LOGGED, MOST_RETURNED, MOST_PATHS = 1 << 16, 1 << 17, 1 << 15
"""Bytes."""
OF_22_05 = {
    "job_process": 1, "pools": 0, "job_teardown": 3, "setup": 6, "data_in": 2, "real_size": 1, "paths": 3,
    "pre_run": 2, "post_run": 2, "data_out": 2, "get_status": 1,
}  # fmt: skip
"""The functions that every script has, with the most parameters that they name in one for that release."""


class Unusable(Exception):
    """The script cannot be loaded, or lacks a function."""


class Script:
    """The site's, loaded. Raises Unusable, OSError."""

    def __init__(self, call: dict[str, Any], answer: Answer) -> None:
        runtimes = import_module("lua_runtime")
        text, failure = runtimes.source(Path(call["script"])), None
        for version in runtimes.VERSIONS:
            self._lupa, self._lua = runtimes.runtime(version)
            load = self._lua.eval(b"loadstring or load")
            chunk = load(text, b"@" + os.fsencode(call["script"]))
            if not isinstance(chunk, tuple):
                break
            failure = failure or _text(chunk[1])
        else:
            raise Unusable(failure)
        load(call["prelude"].encode(), b"=slurm")(self.value(call["constants"]), answer.log, answer.tell)
        self.call(chunk)
        for name in OF_22_05:
            if self.function(f"slurm_bb_{name}") is None:
                raise Unusable(f"{call['script']}: missing required function slurm_bb_{name}")

    def function(self, name: str) -> Any:
        """One of the script's; None where it has none of this name."""
        found = self._lua.globals()[name.encode()]
        return found if self._lupa.lua_type(found) == "function" else None

    def call(self, function: Any, *arguments: object) -> tuple[Any, ...]:
        """All that a function returns. Raises Unusable with its error."""
        protected = self._lua.eval(b"function(...) return 0, pcall(...) end")
        _, fine, *returned = protected(function, *map(self.value, arguments))
        if not fine:
            raise Unusable(_text(returned[0]))
        return tuple(returned)

    def value(self, given: Any) -> Any:
        """Lua's for one of JSON."""
        if isinstance(given, dict):
            return self._lua.table_from({name.encode(): self.value(each) for name, each in given.items()})
        if isinstance(given, list):
            return self._lua.table_from(list(map(self.value, given)))
        if isinstance(given, int):
            return int(given) if abs(given) <= 1 << 53 else float(given)
        return given.encode("utf-8", "surrogateescape") if isinstance(given, str) else given

    @property
    def is_of_22_05(self) -> bool:
        """Whether nothing in it is of a later release."""
        named = {name: self._parameters(self.function(f"slurm_bb_{name}")) for name in OF_22_05}
        return self.function("slurm_bb_test_data_in") is None and all(named[each] <= OF_22_05[each] for each in named)

    def _parameters(self, function: Any) -> int:
        """How many a function names. Lua 5.1 has that in its bytes alone, behind a header, its source and lines."""
        count = self._lua.eval(b"function(f) return debug.getinfo(f, 'u').nparams or string.dump(f) end")(function)
        if isinstance(count, int):
            return count
        (source,) = struct.unpack_from("N", count[12:])
        return int(count[12 + struct.calcsize("N") + source + struct.calcsize("iiB")])


class Answer:
    """The file that the controller reads when this process is over; each line is there at once, should it be killed."""

    def __init__(self, path: str) -> None:
        self._file = os.open(path, os.O_WRONLY)
        self._logged = 0

    def write(self, **said: object) -> int:
        """One line; its size."""
        return os.write(self._file, json.dumps(said).encode() + b"\n")

    def log(self, level: bytes, text: bytes) -> None:
        """slurm.log_info and its kin."""
        if self._logged < MOST_LOGGED:
            self._logged += self.write(log=_text(level), text=_text(text[:4096]))

    def tell(self, text: bytes) -> None:
        """slurm.log_user, which is job_submit's: here it is a line in the log."""
        self.log(b"info", text)


def called(call: dict[str, Any], files: dict[str, str], answer: Answer) -> dict[str, object]:
    """What comes of a call. Raises Unusable, OSError."""
    script, arguments = Script(call, answer), call["arguments"]
    function = script.function(call["function"])
    if function is None:  # the tests of data came with 24.05
        return {"failed": False}
    if not script.is_of_22_05:
        files["script"] = files.get("filled_in", files.get("script", ""))
    elif call["function"] == "slurm_bb_get_status":
        arguments = arguments[2:]
    returned = script.call(function, *(files[each[0]] if isinstance(each, list) else each for each in arguments))
    code, text = (*(returned or (0,)), None)[:2]
    try:
        failed = int(float(_text(code))) != 0
    except (ValueError, OverflowError):
        raise Unusable("the burst_buffer.lua function did not return a numeric status") from None
    if isinstance(text, bool) or not isinstance(text, bytes | int | float | None):
        raise Unusable("the second return value of the burst_buffer.lua function is not a string")
    ctypes.CDLL(None).fflush(None)  # the script need not have closed it
    with Path(files["path_file"]).open("rb") as file:
        paths = file.read(MOST_PATHS + 1)
    if len(paths) > MOST_PATHS:
        raise Unusable(f"the path file written by burst_buffer.lua is larger than {MOST_PATHS} bytes")
    return {"failed": failed, "text": None if text is None else _text(text)[:MOST_RETURNED], "path_file": _text(paths)}


def _text(value: object) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)


def main() -> None:
    """Carry out the call."""
    answer = Answer(os.environ.pop("ANSWER"))
    call = json.loads(Path(os.environ.pop("CALL")).read_bytes())
    files = {name: os.environ.pop(name) for name in call["files"]}
    sys.path += [call["packages"], str(Path(__file__).parent)]
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # as the script's programs expect it
    try:
        answer.write(**called(call, files, answer))
    except (Unusable, OSError) as error:
        answer.write(error=str(error)[:4096])


if __name__ == "__main__":
    main()

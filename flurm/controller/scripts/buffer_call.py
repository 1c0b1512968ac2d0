"""Runs one burst_buffer.lua function in its own process. As in Slurm, the script is loaded for each call.

The environment variable CALL names a file that describes the call, as written by
`flurm.controller.scripts.burst_buffer`. Other variables name the files passed to the function. Programs that the script
starts do not see these variables.

The file named by ANSWER receives one JSON object per line: {"log": level, "text": ...} for each log message, then
{"failed": ..., "text": ..., "path_file": ...}, or {"error": ...} if the function did not return.

The process starts without site-packages, so it may import only the standard library, lupa, PyYAML and the adjacent
`lua_runtime` and `lua_serializers`.
"""

import ctypes
import json
import os
import signal
import struct
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

MAX_LOG_BYTES, MAX_RESULT_BYTES, MAX_PATH_FILE_BYTES = 1 << 16, 1 << 17, 1 << 15
ARITY_IN_22_05 = {
    "job_process": 1, "pools": 0, "job_teardown": 3, "setup": 6, "data_in": 2, "real_size": 1, "paths": 3,
    "pre_run": 2, "post_run": 2, "data_out": 2, "get_status": 1,
}  # fmt: skip
"""The required functions, each with its maximum parameter count in a script for Slurm 22.05."""


class ScriptError(Exception):
    """burst_buffer.lua cannot be loaded, lacks a function, raises an error or returns an invalid result."""


class Script:
    """The site's loaded burst_buffer.lua. The constructor raises ScriptError or OSError."""

    def __init__(self, call: dict[str, Any], writer: ResultWriter) -> None:
        """Load and execute the burst_buffer.lua that `call` names, and check its required functions.

        `call` also supplies the `slurm` table, whose log functions write to `writer`. Raises ScriptError or OSError.
        """
        runtimes = import_module("lua_runtime")
        try:
            # A controller that started before FLURM's files were upgraded sends no version.
            self._lupa, self._lua, chunk = runtimes.compile_script(Path(call["script"]), call.get("lua_version", ""))
        except ValueError as error:
            raise ScriptError(error) from error
        load = self._lua.eval(b"loadstring or load")
        load(call["prelude"].encode(), b"=slurm")(self.to_lua(call["constants"]), writer.log, writer.log_user)
        import_module("lua_serializers").add_serializers(self._lupa, self._lua)
        self.call(chunk)
        for name in ARITY_IN_22_05:
            if self.get_function(f"slurm_bb_{name}") is None:
                raise ScriptError(f"{call['script']}: missing required function slurm_bb_{name}")

    def get_function(self, name: str) -> Any:
        """Return the script's global function of this name, or None."""
        value = self._lua.globals()[name.encode()]
        return value if self._lupa.lua_type(value) == "function" else None

    def call(self, function: Any, *arguments: object) -> tuple[Any, ...]:
        """Call a Lua function and return all of its results. Raises ScriptError on a Lua error."""
        protected = self._lua.eval(b"function(...) return 0, pcall(...) end")
        _, ok, *results = protected(function, *map(self.to_lua, arguments))
        if not ok:
            raise ScriptError(_text(results[0]))
        return tuple(results)

    def to_lua(self, value: Any) -> Any:
        """Convert a JSON value to a Lua value."""
        if isinstance(value, dict):
            return self._lua.table_from({name.encode(): self.to_lua(item) for name, item in value.items()})
        if isinstance(value, list):
            return self._lua.table_from(list(map(self.to_lua, value)))
        if isinstance(value, int):
            return int(value) if abs(value) <= 1 << 53 else float(value)
        return value.encode("utf-8", "surrogateescape") if isinstance(value, str) else value

    @property
    def uses_22_05_api(self) -> bool:
        """Whether burst_buffer.lua uses only the functions and parameters of Slurm 22.05."""
        arities = {name: self._parameter_count(self.get_function(f"slurm_bb_{name}")) for name in ARITY_IN_22_05}
        return self.get_function("slurm_bb_test_data_in") is None and all(
            arities[name] <= ARITY_IN_22_05[name] for name in arities
        )

    def _parameter_count(self, function: Any) -> int:
        """Return the number of named parameters of a Lua function."""
        count = self._lua.eval(b"function(f) return debug.getinfo(f, 'u').nparams or string.dump(f) end")(function)
        if isinstance(count, int):
            return count
        # Lua 5.1 has the count only in the bytecode, after the header, source name and line numbers.
        (source_length,) = struct.unpack_from("N", count[12:])
        return int(count[12 + struct.calcsize("N") + source_length + struct.calcsize("iiB")])


class ResultWriter:
    """The file that passes a burst_buffer.lua call's log messages and result to the controller.

    The controller reads it after this process exits. It is unbuffered, to survive a kill.
    """

    def __init__(self, path: str) -> None:
        """Open the existing file at `path` for the log messages and result of a burst_buffer.lua call."""
        self._fd = os.open(path, os.O_WRONLY)
        self._logged_bytes = 0

    def write(self, **fields: object) -> int:
        """Write one JSON line and return its size in bytes."""
        return os.write(self._fd, json.dumps(fields).encode() + b"\n")

    def log(self, level: bytes, text: bytes) -> None:
        """Implement slurm.log_info and the other log functions."""
        if self._logged_bytes < MAX_LOG_BYTES:
            self._logged_bytes += self.write(log=_text(level), text=_text(text[:4096]))

    def log_user(self, text: bytes) -> None:
        """Implement slurm.log_user, which is meant for job_submit and only logs the message here."""
        self.log(b"info", text)


def run_call(call: dict[str, Any], files: dict[str, str], writer: ResultWriter) -> dict[str, object]:
    """Load burst_buffer.lua, call the function that `call` describes, and return its result.

    `files` maps the names of file arguments to their paths. Raises ScriptError or OSError.
    """
    script, arguments = Script(call, writer), call["arguments"]
    function = script.get_function(call["function"])
    if function is None:  # The test_data functions were added in 24.05.
        return {"failed": False}
    if not script.uses_22_05_api:
        files["script"] = files.get("filled_in", files.get("script", ""))
    elif call["function"] == "slurm_bb_get_status":
        arguments = arguments[2:]
    results = script.call(
        function, *(files[argument[0]] if isinstance(argument, list) else argument for argument in arguments)
    )
    code, text = (*(results or (0,)), None)[:2]
    try:
        failed = int(float(_text(code))) != 0
    except ValueError, OverflowError:
        raise ScriptError("the burst_buffer.lua function did not return a numeric status") from None
    if isinstance(text, bool) or not isinstance(text, bytes | int | float | None):
        raise ScriptError("the second return value of the burst_buffer.lua function is not a string")
    ctypes.CDLL(None).fflush(None)  # The script may not have closed the path file.
    with Path(files["path_file"]).open("rb") as file:
        paths = file.read(MAX_PATH_FILE_BYTES + 1)
    if len(paths) > MAX_PATH_FILE_BYTES:
        raise ScriptError(f"the path file written by burst_buffer.lua is larger than {MAX_PATH_FILE_BYTES} bytes")
    return {
        "failed": failed,
        "text": None if text is None else _text(text)[:MAX_RESULT_BYTES],
        "path_file": _text(paths),
    }


def _text(value: object) -> str:
    """Convert a Lua value to a string, replacing bytes that are not valid UTF-8."""
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)


def main() -> None:
    """Run the burst_buffer.lua call described in the file $CALL, and write its result to $ANSWER."""
    writer = ResultWriter(os.environ.pop("ANSWER"))
    call = json.loads(Path(os.environ.pop("CALL")).read_bytes())
    files = {name: os.environ.pop(name) for name in call["files"]}
    sys.path += [call["packages"], *call.get("yaml_packages", ()), str(Path(__file__).parents[2] / "slurm/lua")]
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # Programs started by the script expect the default.
    try:
        writer.write(**run_call(call, files, writer))
    except (ScriptError, OSError) as error:
        writer.write(error=str(error)[:4096])


if __name__ == "__main__":
    main()

"""Runs cli_filter.lua in the command's process, as Slurm 26.05 does.

A script that cannot be loaded or that returns a nonzero number ends the command. After a runtime error, the command
prints it and continues.
"""

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from flurm.client.cli_filter.option_view import OptionView
from flurm.client.errors import CommandError
from flurm.client.options import ParsedOptions
from flurm.client.sbatch.options import collect_options, inherited_options, without_overridden
from flurm.client.spank import sync_environ
from flurm.client.spank_hooks import SpankHooks
from flurm.client.steps.diagnostics import CommandLog
from flurm.config.records import Config
from flurm.slurm.gres_spelling import choose_spelling
from flurm.slurm.lua.lua_runtime import compile_script
from flurm.slurm.lua.lua_serializers import add_serializers
from flurm.slurm.lua.lua_source import run_main_chunk
from flurm.slurm.lua.script_constants import CONSTANTS
from flurm.slurm.lua.slurm_table import SLURM_TABLE
from flurm.slurm.script_permissions import check_script_permissions
from flurm.util.optional_deps import missing_extra_message
from protocol.constants import NO_VAL

_FUNCTIONS = ("slurm_cli_setup_defaults", "slurm_cli_pre_submit", "slurm_cli_post_submit")
_PRELUDE = b"""
local json_env = ...
local error, getmetatable, pcall, setmetatable = error, getmetatable, pcall, setmetatable
local globals, stdout, stored, tonumber, tostring, type = _G, io.stdout, {}, tonumber, tostring, type
function slurm.json_env() return json_env() end
function slurm.json_cli_options(options) return getmetatable(options).json() end
function slurm.cli_store(key, text) stored[key] = text end
function slurm.cli_retrieve(key) return stored[key] end
local function options(fields, get, set, json)
    return setmetatable(fields, {
        json = json,
        __index = function(_, name) return get(tostring(name)) end,
        __newindex = function(_, name, value)
            if type(value) == "number" then value = ("%.14g"):format(value) end
            if type(value) ~= "string" then error("string expected, got " .. type(value), 2) end
            set(tostring(name), value)
        end,
    })
end
local function call(name, ...)
    local ok, result = pcall(globals[name], ...)
    stdout:flush()
    if ok then return tonumber(result), nil end
    return nil, tostring(result)
end
return options, call
"""


class CliFilter:
    """A loaded cli_filter.lua, for one run of a command."""

    def __init__(self, command: str, path: Path, config: Config, spank: SpankHooks) -> None:
        """Load the script and check its required functions. Raises CommandError."""
        self._command, self._path, self._spank, self._log = command, path, spank, CommandLog(command)
        self._components: list[Mapping[str, str | None]] = []
        try:
            self._load(config)
        except (ImportError, OSError, ValueError) as error:
            reason = missing_extra_message("CliFilterPlugins=lua", "lua") if isinstance(error, ImportError) else error
            self._log.error(f"cli_filter/lua: {reason}")
            raise CommandError(f"{command}: fatal: failed to initialize cli_filter plugin") from error

    def _load(self, config: Config) -> None:
        """Run the script's top level. Raises ImportError, OSError or ValueError."""
        check_script_permissions(self._path)
        lupa, self._lua, chunk = compile_script(self._path, config.lua_version)
        load = self._lua.eval(b"loadstring or load")
        constants = self._to_lua({**CONSTANTS, "CLUSTER_NAME": config.cluster_name})
        load(SLURM_TABLE.encode(), b"=slurm")(constants, self._write, lambda text: self._write(b"info", text))
        add_serializers(lupa, self._lua)
        self._make_options, self._invoke = load(_PRELUDE, b"=slurm")(_json_env)
        result, literals = run_main_chunk(self._lua, chunk)
        if type(result) in (int, float) and result:
            raise ValueError(f"{self._path}: returned {result:g} when it was loaded")
        self._spelling = choose_spelling(config.gres_spelling, literals)
        for name in _FUNCTIONS:
            if lupa.lua_type(self._lua.globals()[name.encode()]) != "function":
                raise ValueError(f"{self._path}: missing required function {name}")

    def apply(self, implicit: Mapping[str, str | None], parsed: ParsedOptions, argv: Sequence[str]) -> ParsedOptions:
        """Filter the next job component, and return its command line with the script's defaults and changes.

        `implicit` has the options from the environment and the batch script. Raises CommandError.
        """
        given = self._merge(implicit, collect_options(parsed))
        if self._components:
            given = inherited_options(self._components[-1], given) | given
        self._log = CommandLog(self._command, "quiet" in given, "verbose" in given)
        defaults: dict[str, str | None] = {}
        if "jobid" not in given:
            view = self._filter("slurm_cli_setup_defaults", {}, (), argument=False)
            defaults = without_overridden(view.values, given, self._command)
        view = self._filter("slurm_cli_pre_submit", defaults | given, argv, len(self._components))
        self._components.append(view.values)
        return [*without_overridden(defaults, dict(view.changes), self._command).items(), *parsed, *view.changes]

    def post_submit(self, job_id: int, step_id: int = NO_VAL) -> None:
        """Tell the script the IDs of the new job or step, once for each component."""
        for offset in range(len(self._components)):
            self._call("slurm_cli_post_submit", offset, job_id, step_id)

    def _merge(self, lower: Mapping[str, str | None], higher: dict[str, str | None]) -> dict[str, str | None]:
        """Combine two sources of options, so that the script does not see values that have been overridden."""
        return without_overridden(lower, higher, self._command) | higher

    def _filter(
        self, function: str, values: Mapping[str, str | None], argv: Sequence[str], argument: int
    ) -> OptionView:
        """Pass options to one of the script's functions and return them. Raises CommandError if it rejects them."""
        view, spank = OptionView(self._command, values, self._spelling), self._spank.options_by_plugin(values)

        def set_option(name: bytes, text: bytes) -> None:
            """Set an option. A failure must not skip the script's remaining rules."""
            try:
                view.set(os.fsdecode(name), os.fsdecode(text))
            except ValueError as error:
                self._log.error(str(error))

        def to_json() -> bytes:
            """Implement slurm.json_cli_options."""
            extra = {f"spank:{name}": text for item in spank.values() for name, text in item.items() if text != "unset"}
            return _to_json({**view.given(), **extra, "argv": list(argv)})

        fields = self._to_lua({"type": self._command, "argv": dict(enumerate(argv, 1)), "spank": spank})
        options = self._make_options(
            fields, lambda name: self._to_lua(view.get(os.fsdecode(name))), set_option, to_json
        )
        if self._call(function, options, argument):
            raise self._log.make_error("cli_filter plugin terminated with error")
        sync_environ()  # Scripts set variables for the job with luaposix.
        return view

    def _call(self, function: str, *arguments: object) -> float:
        """Call one of the script's functions and return its code, which is 0 if it fails or returns none."""
        code, failure = self._invoke(function.encode(), *arguments)
        if failure is not None:
            self._log.error(f"cli_filter/lua: {function}: {os.fsdecode(failure)}")
        elif code is None:
            self._log.info(f"cli_filter/lua: {function}: {self._path}: non-numeric return code")
        return float(code or 0)

    def _write(self, level: bytes, text: bytes) -> None:
        """Implement slurm.log_info and the other log functions. --verbose shows all levels."""
        write = {b"error": self._log.error, b"info": self._log.info}.get(level, self._log.verbose)
        write(f"lua: {os.fsdecode(text)}")

    def _to_lua(self, value: Any) -> Any:
        """Convert a string, number or dictionary to Lua."""
        if isinstance(value, dict):
            return self._lua.table_from({self._to_lua(key): self._to_lua(item) for key, item in value.items()})
        if isinstance(value, int) and value > 1 << 53:
            return float(value)
        return os.fsencode(value) if isinstance(value, str) else value


def _json_env() -> bytes:
    """Implement slurm.json_env, which omits Slurm's own variables."""
    return _to_json({name: text for name, text in os.environ.items() if not name.startswith(("SLURM_", "_SLURM_"))})


def _to_json(data: object) -> bytes:
    """Format data as compact JSON."""
    return os.fsencode(json.dumps(data, ensure_ascii=False, separators=(",", ":")))

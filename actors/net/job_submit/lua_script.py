"""An existing job_submit.lua, as slurmctld runs it: the table `slurm`, slurm_job_submit and slurm_job_modify.

As seen of slurmctld 22.05: an error at run time, and a result that is no number, let the request pass and are logged;
a script without one of the two functions is refused. Lua is 5.1, as Debian's Slurm has it; a script that 5.1 cannot
read is given to 5.4. Needs lupa (the extra `lua`).
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import structlog

from actors.net.job_submit.plugins import Case
from actors.programs.lua_runtime import VERSIONS, runtime, source
from flurm.bridge.jobs import lua_records
from flurm.bridge.jobs.hooks import CONSTANTS
from flurm.bridge.lua import SLURM_TABLE
from flurm.bridge.readable import as_given
from flurm.config import Config
from flurm.extras import lacking

__all__ = ["LuaScript"]

STEPS_BETWEEN_LOOKS = 100_000
_EXACT = 1 << 53

log = structlog.get_logger(__name__)

_PRELUDE = b"""
local job, job_ids, script, reservations, qos_priority, expired, steps = ...
-- Scripts take these names for things of their own.
local error, getmetatable, pcall, setmetatable, tonumber = error, getmetatable, pcall, setmetatable, tonumber
local globals, plain_pairs, sethook, tostring, type = _G, pairs, debug.sethook, tostring, type
local slurm, unpack = slurm, unpack or table.unpack
function pairs(t)
    local meta = getmetatable(t)
    if type(meta) == "table" and meta.__pairs then return meta.__pairs(t) end
    return plain_pairs(t)
end
local with_script = {__index = function(record, name) if name == "script" then return script(record.job_id) end end}
local function job_rec(record) return record and setmetatable(record, with_script) end
slurm.jobs = setmetatable({}, {
    __index = function(_, id) return job_rec(job(tonumber(id))) end,
    __pairs = function()
        local ids, place = job_ids(), 0
        return function()
            place = place + 1
            if ids[place] then return tostring(ids[place]), job_rec(job(ids[place])) end
        end
    end,
})
slurm.reservations = {}
slurm.get_qos_priority = function(name) return qos_priority(name) end
local function desc(get, set, get_variable, set_variable)
    local environment = setmetatable({}, {
        __index = function(_, name) return get_variable(name) end,
        __newindex = function(_, name, value) set_variable(name, value) end,
    })
    return setmetatable({}, {
        __index = function(_, name) if name == "environment" then return environment end return get(name) end,
        __newindex = function(_, name, value) set(name, value) end,
    })
end
local function look() if expired() then error("the script took too long", 0) end end
return function(name, accessors, record, partitions, uid)
    local job_desc = desc(unpack(accessors))
    slurm.reservations = reservations()
    sethook(look, "", steps)
    local ok, result
    if record then ok, result = pcall(globals[name], job_desc, job_rec(record), partitions, uid)
    else ok, result = pcall(globals[name], job_desc, partitions, uid) end
    sethook()
    return ok, ok and type(result) == "string" and tonumber(result) or result
end
"""
_WITH_SLURM_CONF = b"""
local slurm_conf, export = ...
local execute, getenv, popen = os.execute, os.getenv, io.popen
function os.execute(command) return execute(command and export .. command) end
function os.getenv(name) return name == "SLURM_CONF" and slurm_conf or getenv(name) end
function io.popen(command, mode) return popen(export .. command, mode) end
"""
"""As if the variable were the controller's, as it is slurmctld's: commands of Slurm find the cluster by it."""


class LuaScript:
    """One script, read. Raises ValueError for what Slurm would not take, ImportError where lupa is not installed."""

    def __init__(self, path: Path, config: Config) -> None:
        self._path, self._slurm_conf = path, config.slurm_conf
        self._constants = {**CONSTANTS, "CLUSTER_NAME": config.cluster_name}
        self._case: Case | None = None
        self._expired: Callable[[], bool] = lambda: False
        text = source(path)
        failure: Exception | None = None
        for version in VERSIONS:
            try:
                self._open(version, text)
                break
            except ValueError as error:
                failure = failure or error
        else:
            raise ValueError(str(failure))

    def _open(self, version: str, text: bytes) -> None:
        try:
            lupa, lua = runtime(version)
        except ImportError as error:
            raise ImportError(lacking("JobSubmitPlugins=lua", "lua")) from error
        self._lua, self._error, self._table_type = lua, lupa.LuaError, lupa.lua_type
        load = lua.eval(b"loadstring or load")
        load(SLURM_TABLE.encode(), b"=slurm")(self._table(self._constants), self._write, self._tell)
        lent = self._job, self._job_ids, self._script, self._reservations, self._qos_priority, self._has_expired
        self._run = load(_PRELUDE, b"=slurm")(*lent, STEPS_BETWEEN_LOOKS)
        if self._slurm_conf:
            export = f"export SLURM_CONF={shlex.quote(self._slurm_conf)}; "
            load(_WITH_SLURM_CONF, b"=slurm")(os.fsencode(self._slurm_conf), os.fsencode(export))
        loader = load(text, b"@" + str(self._path).encode())
        if isinstance(loader, tuple):
            raise ValueError(_text(loader[1]))
        try:
            result = loader()
        except self._error as error:
            raise ValueError(str(error)) from error
        if type(result) in (int, float) and result:
            raise ValueError(f"{self._path}: returned {result:g} when it was loaded")
        for name in (b"slurm_job_submit", b"slurm_job_modify"):
            if lupa.lua_type(lua.globals()[name]) != "function":
                raise ValueError(f"{self._path}: missing required function {name.decode()}")

    def look(self, case: Case, expired: Callable[[], bool]) -> int:
        """Call the one or the other function. Raises TimeoutError where the script has had its time."""
        self._case, self._expired = case, expired
        partitions = self._table(lua_records.part_list(case.context, case.user_id))
        record = None if case.job is None else self._table(lua_records.job_rec(case.context, case.job))
        name = b"slurm_job_submit" if case.job is None else b"slurm_job_modify"
        view = case.view

        def get(name: Any) -> Any:
            value = view.get(_text(name))
            return None if value in ([], {}) else self._to_lua(value)

        def put(name: Any, value: Any) -> None:
            try:
                view.set(_text(name), None if value == b"" else _from_lua(value))
            except (KeyError, TypeError, ValueError) as error:
                log.error("job_submit/lua: unrecognized field or value", field=_text(name), reason=str(error))

        def variable(name: Any) -> Any:
            return self._to_lua(view.get("environment").get(_text(name)))

        def put_variable(name: Any, value: Any) -> None:
            view.set_environment(_text(name), _from_lua(value))

        accessors = self._lua.table(get, put, variable, put_variable)
        ok, result = self._run(name, accessors, record, partitions, float(case.context.uid))
        if expired():
            raise TimeoutError(str(self._path))
        if not ok or isinstance(result, bool) or not isinstance(result, int | float):
            reason = "non-numeric return code" if ok else _text(result)
            log.error(
                "job_submit/lua: the script failed; accepting the request anyway", file=str(self._path), reason=reason
            )
            case.failure = reason
            return 0
        return int(result)

    def _has_expired(self) -> bool:
        return self._expired()

    def _write(self, level: bytes, text: bytes) -> None:
        """slurm.log_info and its kin."""
        method = {"error": log.error, "info": log.info}.get(_text(level), log.debug)
        method("job_submit/lua", said=_text(text))

    def _tell(self, text: bytes) -> None:
        """slurm.log_user: a line for the user."""
        if self._case is None:
            log.error(
                "job_submit/lua: slurm.log_user was called outside a request; no user sees the message",
                said=_text(text),
            )
        else:
            self._case.messages.append(_text(text))

    def _job(self, number: int | None) -> Any:
        """slurm.jobs[id]."""
        if self._case is None or (job := self._case.context.cluster.jobs.get(number or 0)) is None:
            return None
        return self._table(lua_records.job_rec(self._case.context, job))

    def _job_ids(self) -> Any:
        return self._lua.table_from(sorted(self._case.context.cluster.jobs) if self._case else [])

    def _script(self, number: int) -> bytes | None:
        if self._case is None or (job := self._case.context.cluster.jobs.get(number)) is None:
            return None
        return lua_records.script_of(self._case.context, job)

    def _reservations(self) -> Any:
        return self._table(lua_records.reservations(self._case.context) if self._case else {})

    def _qos_priority(self, name: Any) -> int | None:
        return lua_records.qos_priority(self._case.context, _text(name)) if self._case else None

    def _table(self, fields: Mapping[Any, Any]) -> Any:
        return self._lua.table_from({self._to_lua(name): self._to_lua(value) for name, value in fields.items()})

    def _to_lua(self, value: Any) -> Any:
        """As in Slurm's Lua: lists count from 0, and large numbers become the nearest that a double holds."""
        if isinstance(value, str):
            return as_given(value).encode("utf-8", "surrogateescape")
        if isinstance(value, dict):
            return self._table(value)
        if isinstance(value, list):
            return self._lua.table_from(dict(enumerate(map(self._to_lua, value))))
        return float(value) if isinstance(value, int) and abs(value) > _EXACT else value


def _from_lua(value: Any) -> Any:
    """Raises TypeError for what no field can hold, such as a table."""
    if not isinstance(value, bytes | int | float | None):
        raise TypeError("expected a string or a number")
    return _text(value) if isinstance(value, bytes) else value


def _text(value: Any) -> str:
    return value.decode("utf-8", "surrogateescape") if isinstance(value, bytes) else str(value)

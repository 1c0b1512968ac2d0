"""Runs an existing job_submit.lua as slurmctld does, with the `slurm` table.

As observed with slurmctld 22.05, a runtime error or a non-numeric result is logged and the request is accepted. A
script that lacks slurm_job_submit or slurm_job_modify is rejected. Scripts run on Lua 5.1, like Debian's Slurm, or on
5.4 if 5.1 cannot load them, unless the site sets `lua_version`. Requires lupa (the `lua` extra).
"""

import os
import shlex
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import structlog

from flurm.bridge.jobs import lua_records
from flurm.config import Config
from flurm.controller.job_submit.plugins import SubmitRequest
from flurm.core.records.jobs import Job
from flurm.slurm.gres_spelling import choose_spelling, respell_fields
from flurm.slurm.lua.lua_runtime import VERSIONS, runtime, source
from flurm.slurm.lua.lua_serializers import add_serializers
from flurm.slurm.lua.lua_source import run_main_chunk
from flurm.slurm.lua.script_constants import CONSTANTS
from flurm.slurm.lua.slurm_table import SLURM_TABLE
from flurm.slurm.sanitize import restore_text
from flurm.util.optional_deps import missing_extra_message

INSTRUCTIONS_PER_TIMEOUT_CHECK = 100_000
_MAX_EXACT_INT = 1 << 53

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
"""Emulates SLURM_CONF in the environment, as under slurmctld, so that Slurm commands find the cluster."""


class LuaScript:
    """A loaded job_submit.lua. Raises ValueError if Slurm would reject it, or ImportError without lupa."""

    def __init__(self, path: Path, config: Config) -> None:
        """Load and execute the job_submit.lua at `path` in the first Lua version that accepts it.

        Raises ValueError if Slurm would reject the script, or ImportError without lupa.
        """
        self._path, self._slurm_conf, self._spelling_setting = path, config.slurm_conf, config.gres_spelling
        self._constants = {**CONSTANTS, "CLUSTER_NAME": config.cluster_name}
        self._request: SubmitRequest | None = None
        self._expired: Callable[[], bool] = lambda: False
        text = source(path)
        failure: Exception | None = None
        for version in (config.lua_version,) if config.lua_version else VERSIONS:
            try:
                self._load(version, text)
                break
            except ValueError as error:
                failure = failure or error
        else:
            raise ValueError(str(failure))

    def _load(self, version: str, text: bytes) -> None:
        """Load the script into a new runtime of the given Lua version, and check its required functions."""
        try:
            lupa, lua = runtime(version)
        except ImportError as error:
            raise ImportError(missing_extra_message("JobSubmitPlugins=lua", "lua")) from error
        self._lua = lua
        load = lua.eval(b"loadstring or load")
        load(SLURM_TABLE.encode(), b"=slurm")(self._table(self._constants), self._log, self._log_user)
        add_serializers(lupa, lua)
        callbacks = self._job, self._job_ids, self._script, self._reservations, self._qos_priority, self._has_expired
        self._invoke = load(_PRELUDE, b"=slurm")(*callbacks, INSTRUCTIONS_PER_TIMEOUT_CHECK)
        if self._slurm_conf:
            export = f"export SLURM_CONF={shlex.quote(self._slurm_conf)}; "
            load(_WITH_SLURM_CONF, b"=slurm")(os.fsencode(self._slurm_conf), os.fsencode(export))
        loader = load(text, b"@" + str(self._path).encode())
        if isinstance(loader, tuple):
            raise ValueError(_text(loader[1]))
        result, literals = run_main_chunk(lua, loader)
        self._spelling = choose_spelling(self._spelling_setting, literals)
        if type(result) in (int, float) and result:
            raise ValueError(f"{self._path}: returned {result:g} when it was loaded")
        for name in (b"slurm_job_submit", b"slurm_job_modify"):
            if lupa.lua_type(lua.globals()[name]) != "function":
                raise ValueError(f"{self._path}: missing required function {name.decode()}")

    def run(self, request: SubmitRequest, expired: Callable[[], bool]) -> int:
        """Call slurm_job_submit or slurm_job_modify and return its code. Raises TimeoutError at the time limit."""
        self._request, self._expired = request, expired
        partitions = self._table(lua_records.part_list(request.context, request.user_id))
        record = None if request.job is None else self._job_rec(request, request.job)
        name = b"slurm_job_submit" if request.job is None else b"slurm_job_modify"
        view = request.view.with_spelling(self._spelling)

        def get_field(name: Any) -> Any:
            """Return a `job_desc` field to job_submit.lua, with nil for an empty list or table."""
            value = view.get(_text(name))
            return None if value in ([], {}) else self._to_lua(value)

        def set_field(name: Any, value: Any) -> None:
            """Set a `job_desc` field for job_submit.lua. An empty string unsets it, and errors are only logged."""
            try:
                view.set(_text(name), None if value == b"" else _from_lua(value))
            except (KeyError, TypeError, ValueError) as error:
                log.error("job_submit/lua: unrecognized field or value", field=_text(name), reason=str(error))

        def get_env(name: Any) -> Any:
            """Return a variable of the job's environment to job_submit.lua, or nil if it is unset."""
            return self._to_lua(view.get("environment").get(_text(name)))

        def set_env(name: Any, value: Any) -> None:
            """Set a variable of the job's environment for job_submit.lua."""
            view.set_environment(_text(name), _from_lua(value))

        accessors = self._lua.table(get_field, set_field, get_env, set_env)
        ok, result = self._invoke(name, accessors, record, partitions, float(request.context.uid))
        if expired():
            raise TimeoutError(str(self._path))
        if not ok or isinstance(result, bool) or not isinstance(result, int | float):
            reason = "non-numeric return code" if ok else _text(result)
            log.error(
                "job_submit/lua: the script failed; accepting the request anyway", file=str(self._path), reason=reason
            )
            request.failure = reason
            return 0
        return int(result)

    def _has_expired(self) -> bool:
        """Return whether job_submit.lua has exceeded its time limit for the current request."""
        return self._expired()

    def _log(self, level: bytes, text: bytes) -> None:
        """Implement slurm.log_info and the other log functions."""
        method = {"error": log.error, "info": log.info}.get(_text(level), log.debug)
        method("job_submit/lua", said=_text(text))

    def _log_user(self, text: bytes) -> None:
        """Implement slurm.log_user, which adds a message for the user."""
        if self._request is None:
            log.error(
                "job_submit/lua: slurm.log_user was called outside a request; no user sees the message",
                said=_text(text),
            )
        else:
            self._request.messages.append(_text(text))

    def _job(self, job_id: int | None) -> Any:
        """Implement slurm.jobs[id]."""
        if self._request is None or (job := self._request.context.cluster.jobs.get(job_id or 0)) is None:
            return None
        return self._job_rec(self._request, job)

    def _job_rec(self, request: SubmitRequest, job: Job) -> Any:
        """Return an existing job as a Lua table."""
        return self._table(respell_fields(lua_records.job_rec(request.context, job), self._spelling))

    def _job_ids(self) -> Any:
        """Return a Lua table of the cluster's sorted job IDs, which is empty before the first request."""
        return self._lua.table_from(sorted(self._request.context.cluster.jobs) if self._request else [])

    def _script(self, job_id: int) -> bytes | None:
        """Return an existing job's batch script to job_submit.lua, or None if it is unavailable."""
        if self._request is None or (job := self._request.context.cluster.jobs.get(job_id)) is None:
            return None
        return lua_records.read_job_script(self._request.context, job)

    def _reservations(self) -> Any:
        """Return the cluster's reservations as a Lua table for job_submit.lua."""
        return self._table(lua_records.reservations(self._request.context) if self._request else {})

    def _qos_priority(self, name: Any) -> int | None:
        """Return the priority of the named QOS to job_submit.lua, or None if it is unknown."""
        return lua_records.qos_priority(self._request.context, _text(name)) if self._request else None

    def _table(self, fields: Mapping[Any, Any]) -> Any:
        """Convert a Python mapping, with its keys and values, to a Lua table."""
        return self._lua.table_from({self._to_lua(name): self._to_lua(value) for name, value in fields.items()})

    def _to_lua(self, value: Any) -> Any:
        """Convert a value as Slurm's Lua plugin does: lists are 0-based, and large integers become doubles."""
        if isinstance(value, str):
            return restore_text(value).encode("utf-8", "surrogateescape")
        if isinstance(value, dict):
            return self._table(value)
        if isinstance(value, list):
            return self._lua.table_from(dict(enumerate(map(self._to_lua, value))))
        return float(value) if isinstance(value, int) and abs(value) > _MAX_EXACT_INT else value


def _from_lua(value: Any) -> Any:
    """Convert a Lua scalar to Python. Raises TypeError for values that no job field can hold, such as tables."""
    if not isinstance(value, bytes | int | float | None):
        raise TypeError("expected a string or a number")
    return _text(value) if isinstance(value, bytes) else value


def _text(value: Any) -> str:
    """Convert a Lua value to a string, preserving bytes that are not valid UTF-8."""
    return value.decode("utf-8", "surrogateescape") if isinstance(value, bytes) else str(value)

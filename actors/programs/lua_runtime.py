"""Lua as a site's scripts expect it, made of lupa's: with io.popen, and with the distribution's modules.

Standard library and lupa only: the process of a burst buffer's call has no more.
"""

from __future__ import annotations

import ctypes
import os
import re
import subprocess
import sysconfig
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any

__all__ = ["VERSIONS", "runtime", "source"]

VERSIONS = ("5.1", "5.4")
"""In the order in which they are tried: Debian's Slurm has the first."""
_POPEN = b"""
local pipe, close_fd, spawn = ...
local collectgarbage, io, next, abs = collectgarbage, io, next, math.abs  -- scripts take such names for their own
local children, methods = setmetatable({}, {__mode = "k"}), getmetatable(io.stdout).__index
function io.popen(command, mode)
    if next(children) then collectgarbage() end  -- many scripts never close theirs
    command = "" .. command
    local own, other = pipe()
    if mode == "w" then own, other = other, own end
    local file, why = io.open("/dev/fd/" .. own, mode == "w" and "w" or "r")
    io.flush()
    if file then children[file], why = spawn(command, other, mode == "w") end
    close_fd(own)
    close_fd(other)
    if why then return nil, why end
    return file
end
local function waiting(close)
    return function(...)
        local wait = children[... or false]
        if not wait then return close(...) end
        children[...] = nil
        close(...)
        local status = wait()
        if _VERSION == "Lua 5.1" then return true end
        return status == 0 or nil, status < 0 and "signal" or "exit", abs(status)
    end
end
methods.close, io.close = waiting(methods.close), waiting(io.close)
"""
"""lupa's Luas come without io.popen, which most scripts use."""
_FORMAT = b"""
local format, select, tostring, type, unpack = string.format, select, tostring, type, unpack
function string.format(text, ...)
    local values, count = {...}, select("#", ...)
    for i = 1, count do
        if type(values[i]) ~= "number" then values[i] = tostring(values[i]) end
    end
    return format(text, unpack(values, 1, count))
end
"""
"""For Lua 5.1: scripts for later ones give %s a nil."""
_FOR_MODULES = b"""
local path, cpath, lend = ...
package.path, package.cpath = package.path .. path, package.cpath .. cpath
table.insert(package.searchers or package.loaders, 3, function()  -- ahead of those that look for C
    if lend() then return end
    package.cpath = ""
    return "\\n\\tmodules in C have been loaded for another version of Lua: it takes a restart"
end)
"""

_lent: dict[str, str] = {}
_unreaped: set[subprocess.Popen[bytes]] = set()


def runtime(version: str) -> tuple[Any, Any]:
    """lupa's module for a version of Lua, and a fresh Lua of it. Raises ImportError."""
    lupa = _lupa(version)
    lua = lupa.LuaRuntime(encoding=None, register_eval=False, unpack_returned_tuples=True)
    load = lua.eval(b"loadstring or load")
    path = f";/usr/share/lua/{version}/?.lua;/usr/share/lua/{version}/?/init.lua"
    folders = ("lib", "lib64", f"lib/{sysconfig.get_config_var('MULTIARCH')}")
    cpath = "".join(f";/usr/{folder}/lua/{version}/?.so" for folder in folders)
    load(_FOR_MODULES, b"=lua")(path.encode(), cpath.encode(), lambda: _lend(version))
    load(_POPEN, b"=lua")(os.pipe, os.close, _spawn)
    if version == "5.1":
        load(_FORMAT, b"=lua")()
    return lupa, lua


def source(path: Path) -> bytes:
    """A script as Lua reads it from a file: without a byte order mark, and a first line `#!...`. Raises OSError."""
    return re.sub(rb"\A(\xef\xbb\xbf)?(#[^\n]*)?", b"", path.read_bytes())


def _lupa(version: str) -> Any:
    return import_module(f"lupa.lua{version.replace('.', '')}")


def _lend(version: str) -> bool:
    """Whether modules in C find this Lua. They look for it in the process, where all versions have the same names: so
    only one can be there, and the others are loaded before, or they would call it as well."""
    if _lent.setdefault("version", version) != version:
        return False
    files = {each: _lupa(each).__file__ for each in VERSIONS}
    ctypes.CDLL(files[version], os.RTLD_GLOBAL)
    return True


def _spawn(command: bytes, descriptor: int, reads: bool) -> tuple[Callable[[], int] | None, bytes | None]:
    """Start a command that reads or writes this descriptor, and no other: what waits for it, or why it failed."""
    _unreaped.difference_update([each for each in list(_unreaped) if each.poll() is not None])
    stdin, stdout = (descriptor, None) if reads else (None, descriptor)
    try:
        child = subprocess.Popen(command, shell=True, stdin=stdin, stdout=stdout)  # noqa: S602 the site's own
    except (OSError, ValueError) as error:
        return None, str(error).encode()
    _unreaped.add(child)
    return child.wait, None

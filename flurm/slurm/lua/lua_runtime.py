"""Builds a lupa runtime with what site scripts expect: io.popen and the distribution's Lua modules.

Imports only the standard library and lupa, because the burst buffer call process has nothing else.
"""

import ctypes
import os
import re
import subprocess
import sysconfig
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any

VERSIONS = ("5.1", "5.4")
"""Lua versions in the order they are tried if the site sets none. Debian's Slurm uses the first."""
_ALL_VERSIONS = ("5.1", "5.2", "5.3", "5.4")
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
"""lupa's Lua builds lack io.popen, which most scripts use."""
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
"""Lets string.format in Lua 5.1 accept nil for %s, as scripts for later versions expect."""
_MODULE_PATHS = b"""
local path, cpath, lend = ...
package.path, package.cpath = package.path .. path, package.cpath .. cpath
table.insert(package.searchers or package.loaders, 3, function()  -- ahead of those that look for C
    if lend() then return end
    package.cpath = ""
    return "\\n\\tmodules in C have been loaded for another version of Lua: it takes a restart"
end)
"""

_exported: dict[str, str] = {}
_unreaped: set[subprocess.Popen[bytes]] = set()


def runtime(version: str) -> tuple[Any, Any]:
    """Return the lupa module for a Lua version and a new runtime of it. Raises ImportError."""
    lupa = _import_lupa(version)
    lua = lupa.LuaRuntime(encoding=None, register_eval=False, unpack_returned_tuples=True)
    load = lua.eval(b"loadstring or load")
    path = f";/usr/share/lua/{version}/?.lua;/usr/share/lua/{version}/?/init.lua"
    lib_dirs = ("lib", "lib64", f"lib/{sysconfig.get_config_var('MULTIARCH')}")
    cpath = "".join(f";/usr/{lib_dir}/lua/{version}/?.so" for lib_dir in lib_dirs)
    load(_MODULE_PATHS, b"=lua")(path.encode(), cpath.encode(), lambda: _export_symbols(version))
    load(_POPEN, b"=lua")(os.pipe, os.close, _spawn)
    if version == "5.1":
        load(_FORMAT, b"=lua")()
    return lupa, lua


def compile_script(path: Path, version: str) -> tuple[Any, Any, Any]:
    """Compile a script without running it, and return the lupa module, the runtime and the chunk.

    An empty `version` selects the first that can parse the script. Raises ValueError, OSError or ImportError.
    """
    text, failures = source(path), []
    for candidate in (version,) if version else VERSIONS:
        lupa, lua = runtime(candidate)
        chunk = lua.eval(b"loadstring or load")(text, b"@" + os.fsencode(path))
        if not isinstance(chunk, tuple):
            return lupa, lua, chunk
        failures.append(chunk[1].decode(errors="replace"))
    raise ValueError(failures[0])


def source(path: Path) -> bytes:
    """Read a Lua script, stripping a byte order mark and shebang line as Lua does. Raises OSError."""
    return re.sub(rb"\A(\xef\xbb\xbf)?(#[^\n]*)?", b"", path.read_bytes())


def _import_lupa(version: str) -> Any:
    """Import and return lupa's module for a Lua version such as "5.1". Raises ImportError."""
    return import_module(f"lupa.lua{version.replace('.', '')}")


def _export_symbols(version: str) -> bool:
    """Make a Lua version's symbols visible to C modules. Return False if another version's already are.

    All versions use the same symbol names, so only one can be global in a process. The others are loaded first, or they
    would bind to it too.
    """
    if _exported.setdefault("version", version) != version:
        return False
    files = {name: _import_lupa(name).__file__ for name in _ALL_VERSIONS}
    ctypes.CDLL(files[version], os.RTLD_GLOBAL)
    return True


def _spawn(command: bytes, descriptor: int, is_stdin: bool) -> tuple[Callable[[], int] | None, bytes | None]:
    """Start a shell command with `descriptor` as its stdin or stdout.

    Return (wait function, None), or (None, error message).
    """
    _unreaped.difference_update([process for process in list(_unreaped) if process.poll() is not None])
    stdin, stdout = (descriptor, None) if is_stdin else (None, descriptor)
    try:
        # The site's own command.
        child = subprocess.Popen(command, shell=True, stdin=stdin, stdout=stdout)  # noqa: S602
    except (OSError, ValueError) as error:
        return None, str(error).encode()
    _unreaped.add(child)
    return child.wait, None

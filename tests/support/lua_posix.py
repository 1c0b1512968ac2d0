"""A marker for tests whose Lua scripts load the system's luaposix module."""

from pathlib import Path

import pytest

needs_lua_posix = pytest.mark.skipif(
    not any(Path("/usr/share/lua").glob("*/posix")), reason="luaposix is not installed (lua-posix)"
)

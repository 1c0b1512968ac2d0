"""The implementation of the `spank_*` functions that plugins call, with Slurm's error codes."""

import ctypes
import os
import traceback
from collections.abc import Callable, Sequence
from ctypes import c_char_p, c_int, c_uint16, c_uint32, c_uint64, c_void_p
from typing import Any

from flurm.slurm.spank.library import OptionStruct, Plugin, SpankContext
from protocol.errno import errno_text
from protocol.spank import option_env_name

HOOKS = (
    "init", "job_prolog", "init_post_opt", "local_user_init", "user_init", "task_init_privileged", "task_init",
    "task_post_fork", "task_exit", "job_epilog", "slurmd_exit", "exit",
)  # fmt: skip
(
    _ERROR, _BAD_ARG, _NOT_TASK, _ENV_EXISTS, _ENV_NOEXIST, _NOSPACE, _NOT_REMOTE, _NOEXIST, _NOT_EXECD, _NOT_AVAIL,
    _NOT_LOCAL,
) = range(3000, 3011)  # fmt: skip
_ITEMS: tuple[tuple[str, Any], ...] = (
    ("uid", c_uint32), ("gid", c_uint32), ("job_id", c_uint32), ("step_id", c_uint32), ("nodes", c_uint32),
    ("node_id", c_uint32), ("tasks_here", c_uint32), ("tasks", c_uint32), ("cpus", c_uint16), ("argv", None),
    ("environment", None), ("local_id", c_int), ("global_id", c_uint32), ("wait_status", c_int), ("pid", c_int),
    ("pid>global_id", c_uint32), ("pid>local_id", c_uint32), ("local_id>global_id", c_uint32),
    ("global_id>local_id", c_uint32), ("gids", None), ("version", str), ("major", str), ("minor", str), ("micro", str),
    ("cpus_per_task", c_uint32), ("job_cores", str), ("job_memory_mib", c_uint64), ("step_cores", str),
    ("step_memory_mib", c_uint64), ("restarts", c_uint32), ("array_job_id", c_uint32), ("array_task_id", c_uint32),
)  # fmt: skip
"""The items of spank_get_item in numeric order, with their C types."""
_CLIENT_ITEMS = ("uid", "gid", "job_id", "step_id", "nodes", "tasks", "argv", "environment")
_TASK_HOOKS = ("task_init_privileged", "task_init")
_GETOPT_HOOKS = ("job_prolog", "local_user_init", "user_init", *_TASK_HOOKS, "task_exit", "job_epilog")


class SpankState:
    """The job state that SPANK plugins read and modify.

    `items` holds the job's items. `tasks` holds each task's `local_id`, `global_id`, `pid` and `wait_status` as far as
    they are known, and `task` is the task of the current hook. `option_values` holds the user's options by variable
    name.
    """

    def __init__(self, context: SpankContext) -> None:
        """Create empty job items, environments and option values for SPANK plugins running in `context`."""
        self.context = context
        self.hook = ""
        self.items: dict[str, Any] = {}
        self.tasks: list[dict[str, int]] = []
        self.task: dict[str, int] = {}
        self.environment: dict[str, str] = {}
        self.control: dict[str, str] = {}
        self.option_values: dict[str, str | None] = {}
        self.argv_prefix: list[str] = []
        self._c_buffers: dict[object, Any] = {}

    def c_string(self, text: str) -> int:
        """Return the address of a C copy of `text` that stays valid for the life of the process."""
        return self._intern_buffer(text, lambda: ctypes.create_string_buffer(os.fsencode(text)))

    def c_string_array(self, texts: Sequence[str]) -> int:
        """Return the address of a persistent, NULL-terminated array of C strings."""
        return self.c_array(c_void_p, [*map(self.c_string, texts), 0])

    def c_array(self, c_type: Any, numbers: Sequence[int]) -> int:
        """Return the address of a persistent C array of numbers."""
        return self._intern_buffer((c_type, *numbers), lambda: (c_type * len(numbers))(*numbers))

    def _intern_buffer(self, key: object, make: Callable[[], Any]) -> int:
        """Return the address of the cached buffer for `key`, creating it on first use."""
        if key not in self._c_buffers:
            self._c_buffers[key] = make()
        return ctypes.addressof(self._c_buffers[key])


class SpankCallbacks:
    """The dispatcher that `interface.c` calls for each `spank_*` function.

    `spank_NAME` is implemented by the method `_NAME`, which is looked up by name and returns 0 or a SPANK error code. A
    plugin's handle is its 1-based index in `plugins`.
    """

    def __init__(
        self, state: SpankState, plugins: list[Plugin], register: Callable[[Plugin, OptionStruct], bool]
    ) -> None:
        """Serve the `spank_*` calls of `plugins`, which read and modify the job `state`.

        `register` adds a plugin's command-line option and returns whether it is valid.
        """
        self._state, self._plugins, self._register = state, plugins, register

    def __call__(self, function: bytes, handle: int, *args: int) -> int:
        """Dispatch one `spank_*` call from a plugin and return its C result."""
        try:
            if function == b"strerror":
                return self._state.c_string(errno_text(args[0]))
            if function == b"symbol_supported":
                return _read_c_string(args[0]) in [f"slurm_spank_{hook}" for hook in HOOKS] if args[0] else -1
            if not 0 < handle <= len(self._plugins):
                return _BAD_ARG
            return int(getattr(self, f"_{function.decode()}")(self._plugins[handle - 1], *args))
        except Exception:  # ctypes would turn the exception into a success.
            traceback.print_exc()
            return _ERROR

    def _option_register(self, plugin: Plugin, row: int, *_: int) -> int:
        """Implement spank_option_register, which is valid only in the init hook."""
        is_registered = row and self._state.hook == "init" and self._register(plugin, OptionStruct.from_address(row))
        return 0 if is_registered else _BAD_ARG

    def _option_getopt(self, plugin: Plugin, row: int, argument: int, _: int) -> int:
        """Implement spank_option_getopt: report whether the user gave an option, and its argument."""
        if self._state.hook not in _GETOPT_HOOKS:
            return _NOT_AVAIL
        if not row or not (option := OptionStruct.from_address(row)).name or (option.has_arg and not argument):
            return _BAD_ARG
        variable = option_env_name(plugin.name, os.fsdecode(option.name))
        if variable not in self._state.option_values:
            return _ERROR
        if option.has_arg:
            value = self._state.option_values[variable]
            _write_c_value(c_void_p, argument, 0 if value is None else self._state.c_string(value))
        return 0

    def _getenv(self, plugin: Plugin, name: int, buffer: int, size: int) -> int:
        """Implement spank_getenv: copy a variable of the job's environment to a C buffer."""
        return self._check_remote_context() or _get_variable(self._state.environment, name, buffer, size)

    def _setenv(self, plugin: Plugin, name: int, value: int, overwrite: int) -> int:
        """Implement spank_setenv: set a variable in the job's environment."""
        return self._check_remote_context() or _set_variable(self._state.environment, name, value, overwrite)

    def _unsetenv(self, plugin: Plugin, name: int, *_: int) -> int:
        """Implement spank_unsetenv: remove a variable from the job's environment."""
        return self._check_remote_context() or _unset_variable(self._state.environment, name)

    def _job_control_getenv(self, plugin: Plugin, name: int, buffer: int, size: int) -> int:
        """Implement spank_job_control_getenv: copy a job control variable to a C buffer."""
        return self._check_local_context() or _get_variable(self._state.control, name, buffer, size)

    def _job_control_setenv(self, plugin: Plugin, name: int, value: int, overwrite: int) -> int:
        """Implement spank_job_control_setenv: set a variable for the job's prolog and epilog."""
        return self._check_local_context() or _set_variable(self._state.control, name, value, overwrite)

    def _job_control_unsetenv(self, plugin: Plugin, name: int, *_: int) -> int:
        """Implement spank_job_control_unsetenv: remove a variable from the job control environment."""
        return self._check_local_context() or _unset_variable(self._state.control, name)

    def _prepend_task_argv(self, plugin: Plugin, count: int, args: int, _: int) -> int:
        """Implement spank_prepend_task_argv: insert arguments before the task's command."""
        if not args or count < 0:
            return _BAD_ARG
        if self._state.hook not in _TASK_HOOKS:
            return _NOT_TASK
        self._state.argv_prefix[:0] = [os.fsdecode(arg) for arg in (c_char_p * count).from_address(args) if arg]
        return 0

    def _get_item(self, plugin: Plugin, number: int, first: int, second: int) -> int:
        """Implement spank_get_item: write a job, step or task item through the plugin's pointers."""
        if not 0 <= number < len(_ITEMS):
            return _BAD_ARG
        (name, c_type), state = _ITEMS[number], self._state
        known: dict[str, Any] = _version_items(plugin) | state.items | state.task
        if ">" in name and state.context is SpankContext.REMOTE:
            return self._convert_task_id(name, first, second)
        if name not in known:
            return self._missing_item_error(name)
        if not first or (name in ("argv", "gids") and not second):
            return _BAD_ARG
        if name == "argv":
            _write_c_value(c_int, first, len(known[name]))
            _write_c_value(c_void_p, second, state.c_string_array(known[name]))
        elif name == "gids":
            _write_c_value(c_void_p, first, state.c_array(c_uint32, known[name]))
            _write_c_value(c_int, second, len(known[name]))
        elif name == "environment":
            _write_c_value(
                c_void_p, first, state.c_string_array([f"{key}={value}" for key, value in state.environment.items()])
            )
        elif c_type is str:
            _write_c_value(c_void_p, first, state.c_string(known[name]))
        else:
            _write_c_value(c_type, first, known[name])
        return 0

    def _convert_task_id(self, item: str, value: int, target: int) -> int:
        """Convert between a task's PID, local ID and global ID for spank_get_item.

        `item` names the conversion, such as "pid>local_id". Write the result to the address `target`, and return 0 or a
        SPANK error code.
        """
        from_key, to_key = item.split(">")
        if from_key == "pid" and not all("pid" in task for task in self._state.tasks):
            return _NOT_EXECD
        task = next((task for task in self._state.tasks if task[from_key] == value), None)
        if task is None or not target:
            return _NOEXIST if from_key == "pid" and target else _BAD_ARG
        _write_c_value(c_uint32, target, task[to_key])
        return 0

    def _missing_item_error(self, item: str) -> int:
        """Return the SPANK error code for an item that is unavailable in the current context."""
        match self._state.context:
            case SpankContext.REMOTE:
                return _NOT_TASK
            case SpankContext.LOCAL | SpankContext.ALLOCATOR if item not in _CLIENT_ITEMS:
                return _NOT_REMOTE
            case SpankContext.ALLOCATOR if item not in ("uid", "gid"):
                return _BAD_ARG
        return _NOT_AVAIL

    def _check_remote_context(self) -> int:
        """Return 0 in the remote context, and a SPANK error code otherwise."""
        return 0 if self._state.context is SpankContext.REMOTE else _NOT_REMOTE

    def _check_local_context(self) -> int:
        """Return 0 in the local or allocator context, and a SPANK error code otherwise."""
        return {SpankContext.LOCAL: 0, SpankContext.ALLOCATOR: 0, SpankContext.SLURMD: _NOT_AVAIL}.get(
            self._state.context, _NOT_LOCAL
        )


def _version_items(plugin: Plugin) -> dict[str, Any]:
    """Return the Slurm version items for a plugin, which always match the release it was built for."""
    major, minor, micro = map(str, plugin.release)
    return {"version": f"{major}.{minor:0>2}.{micro}", "major": major, "minor": f"{minor:0>2}", "micro": micro}


def _read_c_string(address: int) -> str:
    """Decode the NUL-terminated string at a memory address with the file system encoding."""
    return os.fsdecode(ctypes.string_at(address))


def _write_c_value(c_type: Any, address: int, value: int) -> None:
    """Store `value` as the ctypes type `c_type` at a memory address that a SPANK plugin passed."""
    c_type.from_address(address).value = value


def _get_variable(variables: dict[str, str], name: int, buffer: int, size: int) -> int:
    """Copy a variable's value to a C buffer and return 0 or a SPANK error code."""
    if not name or not buffer or size <= 0:
        return _BAD_ARG
    if (value := variables.get(_read_c_string(name))) is None:
        return _ENV_NOEXIST
    data = os.fsencode(value)
    ctypes.memmove(buffer, data[: size - 1] + b"\0", min(size, len(data) + 1))
    return _NOSPACE if len(data) >= size else 0


def _set_variable(variables: dict[str, str], name: int, value: int, overwrite: int) -> int:
    """Set a variable from C strings and return 0 or a SPANK error code."""
    if not (name and value and (key := _read_c_string(name))) or "=" in key:
        return _BAD_ARG
    if key in variables and not overwrite:
        return _ENV_EXISTS
    variables[key] = _read_c_string(value)
    return 0


def _unset_variable(variables: dict[str, str], name: int) -> int:
    """Remove the variable named by a C string and return 0 or a SPANK error code."""
    if not name:
        return _BAD_ARG
    variables.pop(_read_c_string(name), None)
    return 0

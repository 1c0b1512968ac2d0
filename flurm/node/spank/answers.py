"""What plugins are answered when they call `spank_*`: a method for each function, with Slurm's numbers for refusals."""

from __future__ import annotations

import ctypes
import os
import traceback
from collections.abc import Callable, Sequence
from ctypes import c_char_p, c_int, c_uint16, c_uint32, c_uint64, c_void_p
from typing import Any

from flurm.node.spank.library import Context, OptionRow, Plugin
from protocol.errno import errno_text
from protocol.spank import option_variable

__all__ = ["HOOKS", "Answers", "Scene"]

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
"""What can be asked for, in the order of their numbers, and what it is in C."""
_OF_COMMANDS = ("uid", "gid", "job_id", "step_id", "nodes", "tasks", "argv", "environment")
_IN_A_TASK = ("task_init_privileged", "task_init")
_WITH_OPTIONS = ("job_prolog", "local_user_init", "user_init", *_IN_A_TASK, "task_exit", "job_epilog")


class Scene:
    """What plugins see and change.

    `items` are those of the job, and `tasks` has `local_id`, `global_id`, `pid` and `wait_status` of each as far as
    these are known; `task` is the one that the hook is about. `given` has options by their variables.
    """

    def __init__(self, context: Context) -> None:
        self.context = context
        self.hook = ""
        self.items: dict[str, Any] = {}
        self.tasks: list[dict[str, int]] = []
        self.task: dict[str, int] = {}
        self.environment: dict[str, str] = {}
        self.control: dict[str, str] = {}
        self.given: dict[str, str | None] = {}
        self.before_argv: list[str] = []
        self._kept: dict[object, Any] = {}

    def text(self, text: str) -> int:
        """The address of a text, for as long as this process lives."""
        return self._keep(text, lambda: ctypes.create_string_buffer(os.fsencode(text)))

    def texts(self, texts: Sequence[str]) -> int:
        """The same of a list of them, which NULL ends."""
        return self.numbers(c_void_p, [*map(self.text, texts), 0])

    def numbers(self, kind: Any, numbers: Sequence[int]) -> int:
        """The same of numbers."""
        return self._keep((kind, *numbers), lambda: (kind * len(numbers))(*numbers))

    def _keep(self, key: object, make: Callable[[], Any]) -> int:
        if key not in self._kept:
            self._kept[key] = make()
        return ctypes.addressof(self._kept[key])


class Answers:
    """Is called by `interface.c`. A plugin's handle is its place among `plugins`, from 1 on."""

    def __init__(self, scene: Scene, plugins: list[Plugin], register: Callable[[Plugin, OptionRow], bool]) -> None:
        self._scene, self._plugins, self._register = scene, plugins, register

    def __call__(self, function: bytes, handle: int, *words: int) -> int:
        try:
            if function == b"strerror":
                return self._scene.text(errno_text(words[0]))
            if function == b"symbol_supported":
                return _read(words[0]) in [f"slurm_spank_{hook}" for hook in HOOKS] if words[0] else -1
            if not 0 < handle <= len(self._plugins):
                return _BAD_ARG
            return int(getattr(self, f"_{function.decode()}")(self._plugins[handle - 1], *words))
        except Exception:  # ctypes would make a success of it
            traceback.print_exc()
            return _ERROR

    def _option_register(self, plugin: Plugin, row: int, *_: int) -> int:
        is_taken = row and self._scene.hook == "init" and self._register(plugin, OptionRow.from_address(row))
        return 0 if is_taken else _BAD_ARG

    def _option_getopt(self, plugin: Plugin, row: int, argument: int, _: int) -> int:
        if self._scene.hook not in _WITH_OPTIONS:
            return _NOT_AVAIL
        if not row or not (option := OptionRow.from_address(row)).name or (option.has_arg and not argument):
            return _BAD_ARG
        variable = option_variable(plugin.name, os.fsdecode(option.name))
        if variable not in self._scene.given:
            return _ERROR
        if option.has_arg:
            value = self._scene.given[variable]
            _write(c_void_p, argument, 0 if value is None else self._scene.text(value))
        return 0

    def _getenv(self, plugin: Plugin, name: int, buffer: int, size: int) -> int:
        return self._not_remote() or _get(self._scene.environment, name, buffer, size)

    def _setenv(self, plugin: Plugin, name: int, value: int, replaces: int) -> int:
        return self._not_remote() or _set(self._scene.environment, name, value, replaces)

    def _unsetenv(self, plugin: Plugin, name: int, *_: int) -> int:
        return self._not_remote() or _unset(self._scene.environment, name)

    def _job_control_getenv(self, plugin: Plugin, name: int, buffer: int, size: int) -> int:
        return self._not_local() or _get(self._scene.control, name, buffer, size)

    def _job_control_setenv(self, plugin: Plugin, name: int, value: int, replaces: int) -> int:
        return self._not_local() or _set(self._scene.control, name, value, replaces)

    def _job_control_unsetenv(self, plugin: Plugin, name: int, *_: int) -> int:
        return self._not_local() or _unset(self._scene.control, name)

    def _prepend_task_argv(self, plugin: Plugin, count: int, words: int, _: int) -> int:
        if not words or count < 0:
            return _BAD_ARG
        if self._scene.hook not in _IN_A_TASK:
            return _NOT_TASK
        self._scene.before_argv[:0] = [os.fsdecode(each) for each in (c_char_p * count).from_address(words) if each]
        return 0

    def _get_item(self, plugin: Plugin, number: int, first: int, second: int) -> int:
        if not 0 <= number < len(_ITEMS):
            return _BAD_ARG
        (name, kind), scene = _ITEMS[number], self._scene
        known: dict[str, Any] = _versions(plugin) | scene.items | scene.task
        if ">" in name and scene.context is Context.REMOTE:
            return self._converted(name, first, second)
        if name not in known:
            return self._why_not(name)
        if not first or (name in ("argv", "gids") and not second):
            return _BAD_ARG
        if name == "argv":
            _write(c_int, first, len(known[name]))
            _write(c_void_p, second, scene.texts(known[name]))
        elif name == "gids":
            _write(c_void_p, first, scene.numbers(c_uint32, known[name]))
            _write(c_int, second, len(known[name]))
        elif name == "environment":
            _write(c_void_p, first, scene.texts([f"{key}={value}" for key, value in scene.environment.items()]))
        elif kind is str:
            _write(c_void_p, first, scene.text(known[name]))
        else:
            _write(kind, first, known[name])
        return 0

    def _converted(self, item: str, value: int, target: int) -> int:
        """One number of a task from another."""
        have, want = item.split(">")
        if have == "pid" and not all("pid" in task for task in self._scene.tasks):
            return _NOT_EXECD
        task = next((task for task in self._scene.tasks if task[have] == value), None)
        if task is None or not target:
            return _NOEXIST if have == "pid" and target else _BAD_ARG
        _write(c_uint32, target, task[want])
        return 0

    def _why_not(self, item: str) -> int:
        match self._scene.context:
            case Context.REMOTE:
                return _NOT_TASK
            case Context.LOCAL | Context.ALLOCATOR if item not in _OF_COMMANDS:
                return _NOT_REMOTE
            case Context.ALLOCATOR if item not in ("uid", "gid"):
                return _BAD_ARG
        return _NOT_AVAIL

    def _not_remote(self) -> int:
        return 0 if self._scene.context is Context.REMOTE else _NOT_REMOTE

    def _not_local(self) -> int:
        return {Context.LOCAL: 0, Context.ALLOCATOR: 0, Context.SLURMD: _NOT_AVAIL}.get(self._scene.context, _NOT_LOCAL)


def _versions(plugin: Plugin) -> dict[str, Any]:
    """Each is told that it is in the Slurm which it was built for."""
    major, minor, micro = map(str, plugin.release)
    return {"version": f"{major}.{minor:0>2}.{micro}", "major": major, "minor": f"{minor:0>2}", "micro": micro}


def _read(address: int) -> str:
    return os.fsdecode(ctypes.string_at(address))


def _write(kind: Any, address: int, value: int) -> None:
    kind.from_address(address).value = value


def _get(variables: dict[str, str], name: int, buffer: int, size: int) -> int:
    if not name or not buffer or size <= 0:
        return _BAD_ARG
    if (value := variables.get(_read(name))) is None:
        return _ENV_NOEXIST
    data = os.fsencode(value)
    ctypes.memmove(buffer, data[: size - 1] + b"\0", min(size, len(data) + 1))
    return _NOSPACE if len(data) >= size else 0


def _set(variables: dict[str, str], name: int, value: int, replaces: int) -> int:
    if not (name and value and (key := _read(name))) or "=" in key:
        return _BAD_ARG
    if key in variables and not replaces:
        return _ENV_EXISTS
    variables[key] = _read(value)
    return 0


def _unset(variables: dict[str, str], name: int) -> int:
    if not name:
        return _BAD_ARG
    variables.pop(_read(name), None)
    return 0

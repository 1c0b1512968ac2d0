"""What srun, sbatch and salloc do with SPANK plugins, where a site has some (see `plugins`)."""

from __future__ import annotations

import ctypes
import os
import sys
import textwrap
from collections.abc import Sequence
from itertools import count, takewhile
from typing import TYPE_CHECKING

from flurm.client.errors import CommandError, NotSetUp
from flurm.client.help import options_of
from flurm.client.no_plugins import NONE, Plugins
from flurm.client.options import Argument, Given, Option
from flurm.config import Config, ConfigError
from flurm.config.plugstack import read_plugstack
from protocol.spank import INHERITED_PREFIX, NO_ARGUMENT, OPTION_PREFIX, OPTION_TYPE

if TYPE_CHECKING:
    from flurm.node.spank import stack
    from protocol import messages as wire

__all__ = ["plugins_of"]

_COLUMN, _WIDTH = 30, 79


def plugins_of(command: str, config: Config) -> Plugins:
    """Those that plugstack.conf names, after their init. Raises CommandError, NotSetUp."""
    try:
        lines, complaints = read_plugstack(config)
    except ConfigError as error:
        raise NotSetUp(str(error)) from error
    for text in complaints:
        print(f"{command}: error: {text}", file=sys.stderr)
    if not lines:
        return NONE
    from flurm.node.spank.library import INFO, Context
    from flurm.node.spank.stack import Stack, Voice

    context = Context.LOCAL if command == "srun" else Context.ALLOCATOR
    loaded = Stack(context, Voice(2, INFO, f"{command}: "), Voice())
    told = ((name, value) for name, value in os.environ.items() if name.startswith(INHERITED_PREFIX))
    loaded.scene.control = {name.removeprefix(INHERITED_PREFIX): value for name, value in told if command == "srun"}
    if not (loaded.load(lines, config.slurm_conf or "") and loaded.call("init")):
        words = "Plug-in initialization failed" if command == "srun" else "Failed to initialize plugin stack"
        raise CommandError(f"{command}: error: {words}")
    _take_environment()
    return _Loaded(command, loaded)


class _Loaded(Plugins):
    def __init__(self, command: str, loaded: stack.Stack) -> None:
        self._command, self._stack, self._scene = command, loaded, loaded.scene
        taken = {name for each in options_of(command) for name in each.longs}
        for each in loaded.options:
            if each.name in taken:
                loaded.complain(
                    f'spank: option "{each.name}" of plugin {each.plugin} conflicts with a built-in '
                    f"{command} option. Ignoring."
                )
        self._by_dest = {f"spank {each.name}": each for each in loaded.options if each.name not in taken}
        self.options = tuple(
            Option(dest, "", (each.name,), Argument(each.has_arg)) for dest, each in self._by_dest.items()
        )

    def help_lines(self) -> list[str]:
        lines = ["Options provided by plugins:"] if self._by_dest else []
        for each in self._by_dest.values():
            value = ("", "={}", "[={}]")[each.has_arg].format(each.argument or "VALUE")
            head, text = f"      --{each.name}{value}", textwrap.wrap(each.usage, _WIDTH - _COLUMN)
            lines.append(f"{head:{_COLUMN}}{text.pop(0)}" if text and len(head) < _COLUMN else head)
            lines += [" " * _COLUMN + line for line in text]
        return lines

    def settle(self, given: Given) -> None:
        from flurm.node.spank.library import INFO
        from flurm.node.spank.stack import Voice

        louder = sum((dest == "verbose") - (dest == "quiet") for dest, _ in given)
        self._stack.listen("user", Voice(2, INFO + max(-1, louder), f"{self._command}: "))
        for each in self._by_dest.values():
            name = INHERITED_PREFIX + each.variable
            if name in os.environ and not self._give(
                each, None if os.environ[name] == NO_ARGUMENT else os.environ[name]
            ):
                raise self._failure(f"Invalid argument ({os.environ[name]}) for environment variable: {name}")
        for dest, argument in given:
            if dest in self._by_dest and not self._give(self._by_dest[dest], argument):
                raise self._failure(f"Invalid --{self._by_dest[dest].name} argument: {argument or NO_ARGUMENT}", 255)
        if not self._stack.call("init_post_opt"):
            raise self._failure("Plugin stack post-option processing failed" + "." * (self._command == "srun"))
        _take_environment()

    def put_into(self, job: wire.JobDescription) -> None:
        job.spank_job_env = self._control()
        own = {name: value for name, value in os.environ.items() if name.startswith(OPTION_PREFIX)}
        if self._command != "srun":
            own |= {INHERITED_PREFIX + name: value for name, value in self._scene.control.items()}
        others = (each for each in job.environment if each and each.partition("=")[0] not in own)
        job.environment = [*others, *(f"{name}={value}" for name, value in own.items())]

    def before_launch(self, request: wire.LaunchTasks, argv: Sequence[str]) -> dict[str, str | None]:
        from protocol.messages.stepmgr import JobOptionInfo

        step, before = request.step_id, dict(os.environ)
        self._scene.environment = before
        self._scene.items = {
            "uid": os.getuid(), "gid": os.getgid(), "job_id": step.job_id, "step_id": step.step_id,
            "nodes": request.nnodes, "tasks": request.ntasks, "argv": list(argv), "environment": True,
        }  # fmt: skip
        goes_on = self._stack.call("local_user_init")
        self._scene.items = {}
        if not goes_on:
            raise self._failure("Failure in local plugin stack")
        _take_environment()
        request.spank_job_env = self._control()
        request.options.items = [
            JobOptionInfo(OPTION_TYPE, f"{each.name}:{each.plugin}", self._scene.given[each.variable])
            for each in self._stack.options
            if each.variable in self._scene.given
        ]
        changed = (name for name in before.keys() | os.environ.keys() if before.get(name) != os.environ.get(name))
        return {name: os.environ.get(name) for name in changed}

    def finish(self) -> None:
        self._stack.call("exit")

    def _give(self, option: stack.Option, argument: str | None) -> bool:
        os.environ[option.variable] = argument or ""
        self._scene.control[option.variable] = NO_ARGUMENT if argument is None else argument
        return self._stack.give(option, argument)

    def _control(self) -> list[str | None]:
        return [f"{name}={value}" for name, value in self._scene.control.items()]

    def _failure(self, text: str, status: int = 1) -> CommandError:
        return CommandError(f"{self._command}: error: {text}", status)


def _take_environment() -> None:
    """Has Python know what plugins have done with setenv(3) and its kin."""
    environ = ctypes.POINTER(ctypes.c_char_p).in_dll(ctypes.CDLL(None), "environ")
    items = takewhile(lambda each: each is not None, (environ[index] for index in count())) if environ else ()
    now = {name: value for name, equals, value in (each.partition(b"=") for each in items) if name and equals}
    for name in os.environb.keys() - now.keys():
        del os.environb[name]
    os.environb.update({name: value for name, value in now.items() if os.environb.get(name) != value})

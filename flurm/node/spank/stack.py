"""The plugins of one process, in the order of plugstack.conf: their hooks, their options, and what they work on."""

from __future__ import annotations

import contextlib
import ctypes
import os
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from flurm.node.spank.answers import Answers, Scene
from flurm.node.spank.library import ERROR, Context, Interface, LoadError, OptionRow, Plugin
from protocol.spank import option_variable

__all__ = ["Option", "Stack", "Voice"]

_LONGEST_OPTION = 75
_STRICT_SINCE = (26, 5)
"""Before that a hook had failed only where it returned less than 0, but for those around a job."""
_JOB_FAILURE = 3012


class Voice(NamedTuple):
    """Where somebody hears plugins: an open file, up to which level, and what lines begin with."""

    file: int = -1
    level: int = ERROR
    name: str = ""


class Option(NamedTuple):
    """An option of a plugin."""

    plugin: str
    name: str
    argument: str
    usage: str
    has_arg: int
    value: int
    callback: Any

    @property
    def variable(self) -> str:
        """The variable that stands for it."""
        return option_variable(self.plugin, self.name)


class Stack:
    """`scene` is what plugins see and change. `calling` hears of each plugin and hook before it is called."""

    def __init__(self, context: Context, user: Voice, log: Voice) -> None:
        self.plugins: list[Plugin] = []
        self.options: list[Option] = []
        self.scene = Scene(context)
        self.calling: Callable[[str, str], None] = lambda file, hook: None
        self.failed: Plugin | None = None
        """The required one that has failed last."""
        self.complaints: list[str] = []
        self._voices = {"user": user, "log": log}
        self._interface: Interface | None = None

    def load(self, lines: list[dict[str, Any]], slurm_conf: str = "") -> bool:
        """Loads what plugstack.conf names; False where a required one cannot be had."""
        for line in lines:
            self.calling(line["path"].rpartition("/")[2], "dlopen")
            try:
                self._add(line, slurm_conf)
            except LoadError as error:
                self.complain(f"spank: {line['path']}: {error}")
                if line["required"]:
                    self.complain(f"spank: {line['place']}: Failed to load plugin {line['path']}. Aborting.")
                    return False
        return True

    def call(self, hook: str) -> bool:
        """Calls a hook of each plugin that has it, until a required one fails; whether all may go on."""
        self.scene.hook = hook
        for handle, plugin in enumerate(self.plugins, 1):
            if plugin.has(hook):
                self.calling(plugin.file, hook)
                rc = plugin.call(hook, handle)
                if rc and plugin.is_required:
                    self.complain(f"spank: required plugin {plugin.file}: {hook}() failed with rc={rc}")
                    self.failed = plugin
                    return rc > 0 and plugin.release < _STRICT_SINCE and self.scene.context is not Context.JOB_SCRIPT
        return True

    def has(self, hook: str) -> bool:
        """Whether a plugin has it."""
        return any(plugin.has(hook) for plugin in self.plugins)

    def blames_the_job(self) -> bool:
        """Whether the plugin that has failed in init says that the node is not at fault for that."""
        mode = self.failed.address_of("slurm_spank_init_failure_mode") if self.failed else 0
        return bool(mode) and ctypes.c_int.from_address(mode).value == _JOB_FAILURE

    def give(self, option: Option, argument: str | None) -> bool:
        """Tells a plugin that the user has given an option; whether it takes that."""
        self.scene.given[option.variable] = argument
        if not option.callback:
            return True
        self.calling(option.plugin, f"--{option.name}")
        kept = None if argument is None else self.scene.text(argument)  # plugins hold on to it
        is_remote = self.scene.context is Context.REMOTE
        return not option.callback(option.value, ctypes.c_char_p(kept), is_remote)

    def give_all(self, arguments: Mapping[str, str | None]) -> None:
        """Those that have come with a job, by their variables. The user's command has had its say about them."""
        for option in self.options:
            if option.variable in arguments and not self.give(option, arguments[option.variable]):
                self.complain(f"spank: failed to process option {option.name}={arguments[option.variable] or ''}")

    def listen(self, who: str, voice: Voice) -> None:
        """Has the `user` or the `log` hear from now on."""
        self._voices[who] = voice
        if self._interface is not None:
            self._interface.listen(who, *voice)

    def complain(self, text: str) -> None:
        """Says what has gone wrong, where plugins do."""
        self.complaints.append(text)
        for voice in self._voices.values():
            with contextlib.suppress(OSError):
                os.write(voice.file, os.fsencode(f"{voice.name}error: {text}\n"))

    def _add(self, line: dict[str, Any], slurm_conf: str) -> None:
        if self._interface is None:
            self._interface = Interface(self.scene.context, Answers(self.scene, self.plugins, self._register))
            for who, voice in self._voices.items():
                self.listen(who, voice)
        plugin = Plugin(line, slurm_conf)
        self.plugins.append(plugin)
        table = plugin.address_of("spank_options") if self.scene.context is not Context.ALLOCATOR else 0
        while table and (row := OptionRow.from_address(table)).name:
            self._register(plugin, row)
            table += ctypes.sizeof(OptionRow)

    def _register(self, plugin: Plugin, row: OptionRow) -> bool:
        """Of two options of one name the first counts."""
        name, argument, usage = (os.fsdecode(each or b"") for each in (row.name, row.arginfo, row.usage))
        if not name or len(name) > _LONGEST_OPTION or row.has_arg not in (0, 1, 2):
            self.complain(f'spank: option "{name}" provided by {plugin.file} is invalid. Ignoring.')
            return False
        if other := next((each for each in self.options if each.name == name), None):
            if other.plugin != plugin.name:
                self.complain(f'spank: option "{name}" provided by both {other.plugin} and {plugin.name}')
            return True
        own = OptionRow.from_buffer_copy(row)
        self.options.append(Option(plugin.name, name, argument, usage, row.has_arg, row.val, own.callback))
        return True

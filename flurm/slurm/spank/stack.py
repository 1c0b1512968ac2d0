"""The SPANK plugins of one process, in plugstack.conf order, with their hooks, options and state."""

import contextlib
import ctypes
import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from flurm.slurm.spank.callbacks import SpankCallbacks, SpankState
from flurm.slurm.spank.library import ERROR, OptionStruct, Plugin, PluginLoadError, SpankContext, SpankInterface
from protocol.spank import option_env_name

if TYPE_CHECKING:
    from flurm.config.plugstack import PluginLine


_MAX_OPTION_LENGTH = 75
_STRICT_SINCE = (26, 5)
"""Before this release, only a negative return code was a failure, except in the job_script context."""
_JOB_FAILURE = 3012


class LogTarget(NamedTuple):
    """A destination for SPANK plugin messages: a descriptor, the highest log level and a line prefix."""

    fd: int = -1
    level: int = ERROR
    prefix: str = ""


class PluginOption(NamedTuple):
    """A command-line option registered by a SPANK plugin."""

    plugin: str
    name: str
    argument: str
    usage: str
    has_arg: int
    value: int
    callback: Any

    @property
    def variable(self) -> str:
        """The name of the environment variable that carries this SPANK option to the job's nodes."""
        return option_env_name(self.plugin, self.name)


class PluginStack:
    """The SPANK plugins loaded in this process.

    `state` is the job state that they read and modify. `before_call` is called with the plugin and hook name before
    each call into a plugin.
    """

    def __init__(self, context: SpankContext, user: LogTarget, log: LogTarget) -> None:
        """Create an empty SPANK plugin stack, to be filled by `load`.

        `user` and `log` are the destinations of plugin messages for the user and for the daemon's log.
        """
        self.plugins: list[Plugin] = []
        self.options: list[PluginOption] = []
        self.state = SpankState(context)
        self.before_call: Callable[[str, str], None] = lambda file, hook: None
        self.failed: Plugin | None = None
        """The required plugin that failed most recently."""
        self.errors: list[str] = []
        self._log_targets = {"user": user, "log": log}
        self._interface: SpankInterface | None = None

    def load(self, lines: list[PluginLine], slurm_conf: str = "") -> bool:
        """Load the plugins listed in plugstack.conf. Return False if a required one cannot be loaded."""
        for line in lines:
            self.before_call(line["path"].rpartition("/")[2], "dlopen")
            try:
                self._add_plugin(line, slurm_conf)
            except PluginLoadError as error:
                self.log_error(f"spank: {line['path']}: {error}")
                if line["required"]:
                    self.log_error(f"spank: {line['place']}: Failed to load plugin {line['path']}. Aborting.")
                    return False
        return True

    def call(self, hook: str) -> bool:
        """Call a hook in each SPANK plugin until a required one fails; return whether to continue."""
        self.state.hook = hook
        for handle, plugin in enumerate(self.plugins, 1):
            if plugin.has_hook(hook):
                self.before_call(plugin.file, hook)
                rc = plugin.call(hook, handle)
                if rc and plugin.is_required:
                    self.log_error(f"spank: required plugin {plugin.file}: {hook}() failed with rc={rc}")
                    self.failed = plugin
                    return (
                        rc > 0 and plugin.release < _STRICT_SINCE and self.state.context is not SpankContext.JOB_SCRIPT
                    )
        return True

    def has_hook(self, hook: str) -> bool:
        """Return whether any loaded SPANK plugin defines `slurm_spank_<hook>`."""
        return any(plugin.has_hook(hook) for plugin in self.plugins)

    def is_job_failure(self) -> bool:
        """Return whether the SPANK plugin that failed in init blames the job instead of the node."""
        mode = self.failed.address_of("slurm_spank_init_failure_mode") if self.failed else 0
        return bool(mode) and ctypes.c_int.from_address(mode).value == _JOB_FAILURE

    def apply_option(self, option: PluginOption, argument: str | None) -> bool:
        """Pass an option that the user gave to its SPANK plugin, and return whether the plugin accepts it."""
        self.state.option_values[option.variable] = argument
        if not option.callback:
            return True
        self.before_call(option.plugin, f"--{option.name}")
        address = None if argument is None else self.state.c_string(argument)  # Plugins keep the pointer.
        is_remote = self.state.context is SpankContext.REMOTE
        return not option.callback(option.value, ctypes.c_char_p(address), is_remote)

    def apply_options(self, arguments: Mapping[str, str | None]) -> None:
        """Pass a job's options, keyed by environment variable name, to their SPANK plugins.

        Failures are only logged, because the submitting command has checked the options.
        """
        for option in self.options:
            if option.variable in arguments and not self.apply_option(option, arguments[option.variable]):
                self.log_error(f"spank: failed to process option {option.name}={arguments[option.variable] or ''}")

    def set_log_target(self, audience: str, target: LogTarget) -> None:
        """Set the destination of SPANK plugin messages for the audience "user" or "log"."""
        self._log_targets[audience] = target
        if self._interface is not None:
            self._interface.set_log_target(audience, *target)

    def log_error(self, text: str) -> None:
        """Append a SPANK error to `errors`, and write it to the destinations for the user and the log."""
        self.errors.append(text)
        for target in self._log_targets.values():
            with contextlib.suppress(OSError):
                os.write(target.fd, os.fsencode(f"{target.prefix}error: {text}\n"))

    def _add_plugin(self, line: PluginLine, slurm_conf: str) -> None:
        """Load one plugin and register the options in its `spank_options` table."""
        if self._interface is None:
            self._interface = SpankInterface(
                self.state.context, SpankCallbacks(self.state, self.plugins, self._register_option)
            )
            for audience, target in self._log_targets.items():
                self.set_log_target(audience, target)
        plugin = Plugin(line, slurm_conf)
        self.plugins.append(plugin)
        table = plugin.address_of("spank_options") if self.state.context is not SpankContext.ALLOCATOR else 0
        while table and (row := OptionStruct.from_address(table)).name:
            self._register_option(plugin, row)
            table += ctypes.sizeof(OptionStruct)

    def _register_option(self, plugin: Plugin, row: OptionStruct) -> bool:
        """Register a SPANK plugin's command-line option and return whether it is valid.

        For duplicate names, the first one wins.
        """
        name, argument, usage = (os.fsdecode(entry or b"") for entry in (row.name, row.arginfo, row.usage))
        if not name or len(name) > _MAX_OPTION_LENGTH or row.has_arg not in (0, 1, 2):
            self.log_error(f'spank: option "{name}" provided by {plugin.file} is invalid. Ignoring.')
            return False
        if other := next((entry for entry in self.options if entry.name == name), None):
            if other.plugin != plugin.name:
                self.log_error(f'spank: option "{name}" provided by both {other.plugin} and {plugin.name}')
            return True
        copy = OptionStruct.from_buffer_copy(row)
        self.options.append(PluginOption(plugin.name, name, argument, usage, row.has_arg, row.val, copy.callback))
        return True

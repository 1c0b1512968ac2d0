"""The hooks of srun, sbatch and salloc at a site that has SPANK plugins (see `plugins`)."""

import ctypes
import os
import sys
import textwrap
from collections.abc import Mapping, Sequence
from itertools import count, takewhile
from typing import TYPE_CHECKING

from flurm.client import caller
from flurm.client.errors import CommandError, NotConfiguredError
from flurm.client.help import command_options
from flurm.client.options import Argument, Option, ParsedOptions
from flurm.client.sbatch.options import IMAGE_OPTIONS
from flurm.client.spank_hooks import NO_PLUGINS, SpankHooks
from flurm.config.errors import ConfigError
from flurm.config.plugstack import read_plugstack
from flurm.config.records import Config
from protocol.spank import INHERITED_PREFIX, NO_ARGUMENT, OPTION_PREFIX, OPTION_TYPE

if TYPE_CHECKING:
    from flurm.slurm.spank import stack
    from protocol import messages as wire


_HELP_INDENT, _HELP_WIDTH = 30, 79


def load_plugins(command: str, config: Config) -> SpankHooks:
    """Load and initialize the plugins in plugstack.conf. Raises CommandError or NotConfiguredError."""
    try:
        lines, errors = read_plugstack(config)
    except ConfigError as error:
        raise NotConfiguredError(str(error)) from error
    for text in errors:
        print(f"{command}: error: {text}", file=sys.stderr)
    if not lines:
        return NO_PLUGINS
    caller.require_own_process()
    from flurm.slurm.spank.library import INFO, SpankContext
    from flurm.slurm.spank.stack import LogTarget, PluginStack

    context = SpankContext.LOCAL if command == "srun" else SpankContext.ALLOCATOR
    plugin_stack = PluginStack(context, LogTarget(2, INFO, f"{command}: "), LogTarget())
    inherited = ((name, value) for name, value in os.environ.items() if name.startswith(INHERITED_PREFIX))
    plugin_stack.state.control = {
        name.removeprefix(INHERITED_PREFIX): value for name, value in inherited if command == "srun"
    }
    if not (plugin_stack.load(lines, config.slurm_conf or "") and plugin_stack.call("init")):
        message = "Plug-in initialization failed" if command == "srun" else "Failed to initialize plugin stack"
        raise CommandError(f"{command}: error: {message}")
    sync_environ()
    return _LoadedSpankHooks(command, plugin_stack)


class _LoadedSpankHooks(SpankHooks):
    """Hooks that call a loaded SPANK plugin stack."""

    def __init__(self, command: str, plugin_stack: stack.PluginStack) -> None:
        """Wrap the initialized SPANK plugin stack of `command` and collect the plugins' options.

        An option with the name of a built-in one is reported and ignored.
        """
        self._command, self._stack, self._context = command, plugin_stack, plugin_stack.state
        # pyxis has options with the names of FLURM's container options, and takes them over.
        builtin = (option for option in command_options(command) if option not in IMAGE_OPTIONS)
        builtin_names = {name for option in builtin for name in option.longs}
        for option in plugin_stack.options:
            if option.name in builtin_names:
                plugin_stack.log_error(
                    f'spank: option "{option.name}" of plugin {option.plugin} conflicts with a built-in '
                    f"{command} option. Ignoring."
                )
        self._by_dest = {
            f"spank {option.name}": option for option in plugin_stack.options if option.name not in builtin_names
        }
        self.options = tuple(
            Option(dest, "", (option.name,), Argument(option.has_arg)) for dest, option in self._by_dest.items()
        )

    def help_lines(self) -> list[str]:
        """Return the `--help` section for the SPANK plugins' options, or [] if they have none."""
        lines = ["Options provided by plugins:"] if self._by_dest else []
        for option in self._by_dest.values():
            value = ("", "={}", "[={}]")[option.has_arg].format(option.argument or "VALUE")
            head, text = f"      --{option.name}{value}", textwrap.wrap(option.usage, _HELP_WIDTH - _HELP_INDENT)
            lines.append(f"{head:{_HELP_INDENT}}{text.pop(0)}" if text and len(head) < _HELP_INDENT else head)
            lines += [" " * _HELP_INDENT + line for line in text]
        return lines

    def options_by_plugin(self, given: Mapping[str, str | None]) -> dict[str, dict[str, str]]:
        """Return the values of the plugins' options in `given`, by plugin and option name."""
        values: dict[str, dict[str, str]] = {option.plugin: {} for option in self._by_dest.values()}
        for dest, option in self._by_dest.items():
            if dest in given:
                values[option.plugin][option.name] = given[dest] or "set"
            elif not option.has_arg:
                values[option.plugin][option.name] = "unset"
        return values

    def apply_options(self, given: ParsedOptions) -> None:
        """Pass the SPANK plugins their options, then call `slurm_spank_init_post_opt`.

        Options inherited through the environment are applied before those in `given`. Raises CommandError if a plugin
        rejects a value or fails.
        """
        from flurm.slurm.spank.library import INFO
        from flurm.slurm.spank.stack import LogTarget

        verbosity = sum((dest == "verbose") - (dest == "quiet") for dest, _ in given)
        self._stack.set_log_target("user", LogTarget(2, INFO + max(-1, verbosity), f"{self._command}: "))
        for option in self._by_dest.values():
            name = INHERITED_PREFIX + option.variable
            if name in os.environ and not self._set_option(
                option, None if os.environ[name] == NO_ARGUMENT else os.environ[name]
            ):
                raise self._error(f"Invalid argument ({os.environ[name]}) for environment variable: {name}")
        for dest, argument in given:
            if dest in self._by_dest and not self._set_option(self._by_dest[dest], argument):
                raise self._error(f"Invalid --{self._by_dest[dest].name} argument: {argument or NO_ARGUMENT}", 255)
        if not self._stack.call("init_post_opt"):
            period = "." if self._command == "srun" else ""
            raise self._error("Plugin stack post-option processing failed" + period)
        sync_environ()

    def add_to_job(self, job: wire.JobDescription) -> None:
        """Add the SPANK option variables and job control environment to a job submission."""
        job.spank_job_env = self._job_control_env()
        spank_env = {name: value for name, value in os.environ.items() if name.startswith(OPTION_PREFIX)}
        if self._command != "srun":
            spank_env |= {INHERITED_PREFIX + name: value for name, value in self._context.control.items()}
        others = (entry for entry in job.environment if entry and entry.partition("=")[0] not in spank_env)
        job.environment = [*others, *(f"{name}={value}" for name, value in spank_env.items())]

    def before_launch(self, request: wire.LaunchTasks, argv: Sequence[str]) -> dict[str, str | None]:
        """Call `slurm_spank_local_user_init`, then add SPANK options and variables to `request`.

        Returns the environment variables that the plugins changed, with None for removed ones. Raises CommandError.
        """
        from protocol.messages.stepmgr import JobOptionInfo

        step, old_env = request.step_id, dict(os.environ)
        self._context.environment = old_env
        self._context.items = {
            "uid": os.getuid(), "gid": os.getgid(), "job_id": step.job_id, "step_id": step.step_id,
            "nodes": request.nnodes, "tasks": request.ntasks, "argv": list(argv), "environment": True,
        }  # fmt: skip
        succeeded = self._stack.call("local_user_init")
        self._context.items = {}
        if not succeeded:
            raise self._error("Failure in local plugin stack")
        sync_environ()
        request.spank_job_env = self._job_control_env()
        request.options.items = [
            JobOptionInfo(OPTION_TYPE, f"{option.name}:{option.plugin}", self._context.option_values[option.variable])
            for option in self._stack.options
            if option.variable in self._context.option_values
        ]
        changed = (name for name in old_env.keys() | os.environ.keys() if old_env.get(name) != os.environ.get(name))
        return {name: os.environ.get(name) for name in changed}

    def finish(self) -> None:
        """Call each plugin's `slurm_spank_exit` as the command ends."""
        self._stack.call("exit")

    def _set_option(self, option: stack.PluginOption, argument: str | None) -> bool:
        """Export a plugin option, run its callback and return whether the plugin accepted it."""
        os.environ[option.variable] = argument or ""
        self._context.control[option.variable] = NO_ARGUMENT if argument is None else argument
        return self._stack.apply_option(option, argument)

    def _job_control_env(self) -> list[str | None]:
        """Return the SPANK job control environment as `NAME=value` entries for `spank_job_env`."""
        return [f"{name}={value}" for name, value in self._context.control.items()]

    def _error(self, text: str, status: int = 1) -> CommandError:
        """Build a `COMMAND: error: TEXT` error with the given exit status."""
        return CommandError(f"{self._command}: error: {text}", status)


def sync_environ() -> None:
    """Update `os.environ` with changes that plugins made through setenv(3) and the like."""
    environ = ctypes.POINTER(ctypes.c_char_p).in_dll(ctypes.CDLL(None), "environ")
    items = takewhile(lambda entry: entry is not None, (environ[index] for index in count())) if environ else ()
    c_env = {name: value for name, equals, value in (entry.partition(b"=") for entry in items) if name and equals}
    for name in os.environb.keys() - c_env.keys():
        del os.environb[name]
    os.environb.update({name: value for name, value in c_env.items() if os.environb.get(name) != value})

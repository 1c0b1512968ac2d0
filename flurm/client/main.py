"""The door to the commands: `run("squeue", argv)` does what Slurm's squeue would do with that command line.

A command prints to stdout and stderr and returns its exit status. Whatever goes wrong in an expected way ends here
with the words that Slurm's program has for it.
"""

from __future__ import annotations

import contextlib
import os
import sys
from importlib import import_module
from typing import TYPE_CHECKING

from flurm.client import choices, plugins
from flurm.client.errors import CommandError, NotSetUp
from flurm.client.help import ABOUT, help_text, inquiry, options_of, parse_as
from flurm.client.hints import for_people
from flurm.client.lacked import LACKED_VARIABLES
from flurm.client.options import UsageError, says_no
from flurm.client.version import VERSION_TEXT
from flurm.collector import spare_the_collector
from flurm.streams import BROKEN_PIPE, INTERRUPTED, to_the_end, told_of_output
from flurm.utf8 import speak_utf8
from protocol.hostlist import HostlistError

if TYPE_CHECKING:
    from flurm.client.connection import Controller
    from flurm.config import Config

__all__ = ["COMMANDS", "run"]

COMMANDS = tuple(ABOUT)
_NOBODY = "No controller is responding at {}. {}Run `flurm doctor` to diagnose the problem."
_TELLING_TIMES = ("scontrol", "sinfo", "squeue")
_USAGE_STATUS = {"salloc": 255, "sbatch": 255, "srun": 255}


def run(name: str, argv: list[str]) -> int:
    """Run a command with its arguments (without its name) and return its exit status."""
    if name not in COMMANDS:
        raise ValueError(f"unknown command {name!r}; valid commands are {', '.join(COMMANDS)}")
    controller = _Once()
    status = _run(name, argv, controller)
    if status and (hint := for_people(_NOBODY)) and controller.found is not None and controller.found.is_silent:
        from flurm.config.nearby import is_others

        where = ", ".join(f"{host}:{port}" for host, port in controller.found.addresses)
        print(hint.lstrip().format(where, "" if is_others() else "Start one with `flurm start`. "), file=sys.stderr)
    return status


def _run(name: str, argv: list[str], controller: _Once) -> int:
    try:
        argv = _without_config(name, list(argv))
        if argv[:1] in (["--version"], ["-V"]):
            print(VERSION_TEXT, flush=True)
            return 0
        with plugins.loaded(name, controller.config() if name in plugins.COMMANDS else None):
            if wish := inquiry(name, argv, plugins.present().options):
                told = [VERSION_TEXT] if wish == "version" else [help_text(name), *plugins.present().help_lines()]
                print(*told, sep="\n", flush=True)
                return 0
            own = options_of(name) + plugins.present().options
            if (answered := choices.answered(name, own, argv, controller)) is not None:
                sys.stdout.flush()
                return answered
            if name in _TELLING_TIMES and (wanted := os.environ.get("SLURM_TIME_FORMAT")):
                _check_time_format(name, wanted)
            _warn_of_variables(name)
            status: int = import_module(f"flurm.client.{name}.command").run(argv, controller)
            sys.stdout.flush()
            return status
    except UsageError as error:
        print(error, file=sys.stderr)
        return _USAGE_STATUS.get(name, 1)
    except CommandError as error:
        sys.stdout.flush()
        if str(error):
            print(error, file=sys.stderr)
        return error.status
    except HostlistError as error:
        print(f"{name}: error: Invalid node name: {error}", file=sys.stderr)
        return 1
    except NotSetUp as error:
        print(f"{name}: fatal: {error}", file=sys.stderr)
        return 1
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        return BROKEN_PIPE
    except OSError as error:
        print(f"{name}: fatal: {told_of_output(error)}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return INTERRUPTED


def _without_config(name: str, argv: list[str]) -> list[str]:
    """Take `--config FILE` as FLURM_CONF, where it is an option of the command and not a word of what that runs."""
    for at, word in enumerate(argv):
        if word.partition("=")[0] != "--config" or "--" in argv[:at]:
            continue
        try:
            operands = parse_as(name, options_of(name), argv[:at])[1]
        except UsageError:  # it is the value of the option before it, or that will be told again
            continue
        if operands and ABOUT[name].runs_them:
            break
        rest = argv[at + 1 :]
        path = word.partition("=")[2] if "=" in word else rest.pop(0) if rest else ""
        if not path:
            raise UsageError(f"{name}: option '--config' requires an argument")
        os.environ["FLURM_CONF"] = os.path.abspath(path)  # noqa: PTH100
        return _without_config(name, [*argv[:at], *rest])
    return argv


def _warn_of_variables(name: str) -> None:
    for variable in LACKED_VARIABLES.get(name, ()):
        if not says_no(os.environ.get(variable) or "no"):
            print(
                f"{name}: Warning: {variable} is ignored: FLURM's {name} does not support this option", file=sys.stderr
            )


def _check_time_format(name: str, wanted: str) -> None:
    from flurm.client.texts import is_time_format

    if not is_time_format(wanted):
        print(f"{name}: error: invalid SLURM_TIME_FORMAT = '{wanted}'", file=sys.stderr)


class _Once:
    """The configured controller, looked up when it is first needed: bad options are told without one."""

    def __init__(self) -> None:
        self.found: Controller | None = None
        self._config: Config | None = None

    def config(self) -> Config | None:
        """None where it is faulty, which is told when the controller is needed."""
        from flurm.config import ConfigError
        from flurm.config.nearby import load_nearest

        with contextlib.suppress(ConfigError):
            self._config = load_nearest()
        return self._config

    def __call__(self) -> Controller:
        if self.found is None:
            from flurm.client.any_release import AnyRelease
            from flurm.client.connection import configured

            self.found = AnyRelease(configured(self._config), tells_of_the_key=True)
        return self.found


def main() -> int:
    """`python -m flurm.client.main squeue ...`, for a shell without the `flurm` command."""
    speak_utf8()
    spare_the_collector()
    return to_the_end(lambda: run(sys.argv[1], sys.argv[2:]))


if __name__ == "__main__":
    sys.exit(main())

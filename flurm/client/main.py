"""The entry point of the client commands: `run("squeue", argv)` behaves like Slurm's squeue.

A command prints to stdout and stderr and returns its exit status. Expected errors are caught here and printed in
Slurm's wording.
"""

import contextlib
import os
import sys
from importlib import import_module
from typing import TYPE_CHECKING

from flurm.client import option_help, plugins
from flurm.client.errors import CommandError, NotConfiguredError
from flurm.client.help import COMMAND_INFO, command_options, detect_help_request, help_text, parse_command_line
from flurm.client.hints import terminal_hint
from flurm.client.login_selection import selected_login
from flurm.client.options import UsageError, is_false_value
from flurm.client.startup import prepare_command
from flurm.client.unsupported_options import UNSUPPORTED_ENV_VARS
from flurm.client.version import VERSION_TEXT
from flurm.util.gc_tuning import tune_gc
from flurm.util.output_errors import BROKEN_PIPE, INTERRUPTED, format_output_error, run_and_flush
from flurm.util.utf8 import ensure_utf8_mode
from protocol.hostlist import HostlistError

if TYPE_CHECKING:
    from flurm.client.connection import ControllerClient
    from flurm.config.records import Config


COMMANDS = tuple(COMMAND_INFO)
_NO_CONTROLLER_HINT = "No controller is responding at {}. {}Run `flurm doctor` to diagnose the problem."
_NO_GATEWAY_HINT = "No gateway is responding at {}. Check your network, and that most of these machines are on."
_REMOTE_COMMANDS = ("sacct", "scancel", "scontrol", "sinfo", "sprio", "squeue", "sshare")
"""The commands that work through a gateway."""
_START_HINT = "Start one with `flurm start`, or connect to another cluster with `flurm login URL`. "
_TIME_FORMAT_COMMANDS = ("scontrol", "sinfo", "squeue")
_USAGE_STATUS = {"salloc": 255, "sbatch": 255, "srun": 255}


def run(name: str, argv: list[str], **keywords: bool) -> int:
    """Run a client command such as squeue and return its exit status.

    `argv` excludes `name`. `keywords` go to the command's own `run`.
    """
    if name not in COMMANDS:
        raise ValueError(f"unknown command {name!r}; valid commands are {', '.join(COMMANDS)}")
    controller = _LazyController()
    status = _run(name, argv, controller, keywords)
    if status and controller.client is not None and controller.client.session and controller.client.is_unreachable:
        silence = _NO_GATEWAY_HINT.format(", ".join(controller.client.gateway().endpoints))
        print(controller.client.session.certificate_problem or silence, file=sys.stderr)
    elif (
        status
        and (hint := terminal_hint(_NO_CONTROLLER_HINT))
        and controller.client is not None
        and controller.client.is_unreachable
    ):
        from flurm.config.discovery import uses_other_cluster
        from flurm.config.local_host import is_node_or_login_host

        is_remote = uses_other_cluster() or is_node_or_login_host(controller.client.config)
        addresses = ", ".join(f"{host}:{port}" for host, port in controller.client.addresses)
        print(
            hint.lstrip().format(addresses, "" if is_remote else _START_HINT),
            file=sys.stderr,
        )
    return status


def _run(name: str, argv: list[str], controller: _LazyController, keywords: dict[str, bool]) -> int:
    """Handle help options or run the command, and convert expected errors to exit statuses."""
    try:
        argv = _extract_config_option(name, list(argv))
        if argv[:1] in (["--version"], ["-V"]):
            print(VERSION_TEXT, flush=True)
            return 0
        with plugins.loaded(name, controller.config() if name in plugins.COMMANDS else None):
            if help_request := detect_help_request(name, argv, plugins.active_hooks().options):
                lines = (
                    [VERSION_TEXT]
                    if help_request == "version"
                    else [help_text(name), *plugins.active_hooks().help_lines()]
                )
                print(*lines, sep="\n", flush=True)
                return 0
            options = command_options(name) + plugins.active_hooks().options
            if (help_status := option_help.handle_option_help(name, options, argv, controller)) is not None:
                sys.stdout.flush()
                return help_status
            if name in _TIME_FORMAT_COMMANDS and (time_format := os.environ.get("SLURM_TIME_FORMAT")):
                _check_time_format(name, time_format)
            _warn_unsupported_env_vars(name)
            if selected_login():
                _prepare_remote_login(name, controller)
            status: int = import_module(f"flurm.client.{name}.command").run(argv, controller, **keywords)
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
    except NotConfiguredError as error:
        print(f"{name}: fatal: {error}", file=sys.stderr)
        return 1
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        return BROKEN_PIPE
    except OSError as error:
        print(f"{name}: fatal: {format_output_error(error)}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return INTERRUPTED


def _prepare_remote_login(name: str, controller: _LazyController) -> None:
    """Create the client early, because options name the cluster's users. Raises NotConfiguredError."""
    if name not in _REMOTE_COMMANDS:
        raise NotConfiguredError(
            f"{name} needs a host of the cluster, and you are logged in to {selected_login()} from outside; start jobs "
            "with `flurm run` or `flurm submit`, or select this host's own cluster with `flurm remote use local`"
        )
    controller()


def _extract_config_option(name: str, argv: list[str]) -> list[str]:
    """Remove `--config FILE` from `argv` and set FLURM_CONF, unless it belongs to the user's program."""
    for index, arg in enumerate(argv):
        if arg.partition("=")[0] != "--config" or "--" in argv[:index]:
            continue
        try:
            operands = parse_command_line(name, command_options(name), argv[:index])[1]
        except UsageError:  # Either this is the previous option's value, or the command will report the error.
            continue
        if operands and COMMAND_INFO[name].runs_operands:
            break
        rest = argv[index + 1 :]
        path = arg.partition("=")[2] if "=" in arg else rest.pop(0) if rest else ""
        if not path:
            raise UsageError(f"{name}: option '--config' requires an argument")
        os.environ["FLURM_CONF"] = os.path.abspath(path)  # noqa: PTH100
        return _extract_config_option(name, [*argv[:index], *rest])
    return argv


def _warn_unsupported_env_vars(name: str) -> None:
    """Warn on stderr about enabled Slurm environment variables that the named command ignores."""
    for variable in UNSUPPORTED_ENV_VARS.get(name, ()):
        if not is_false_value(os.environ.get(variable) or "no"):
            print(
                f"{name}: Warning: {variable} is ignored: FLURM's {name} does not support this option", file=sys.stderr
            )


def _check_time_format(name: str, time_format: str) -> None:
    """Print an error from the command `name` if the SLURM_TIME_FORMAT value is invalid."""
    from flurm.client.formatting import is_time_format

    if not is_time_format(time_format):
        print(f"{name}: error: invalid SLURM_TIME_FORMAT = '{time_format}'", file=sys.stderr)


class _LazyController:
    """A callable that creates the controller client on first use, so usage errors need no cluster."""

    def __init__(self) -> None:
        """Start with no configuration loaded and no controller client."""
        self.client: ControllerClient | None = None
        self._config: Config | None = None

    def config(self) -> Config | None:
        """Load the configuration, or return None if it is invalid or the user has logged in to another cluster.

        The error is reported later, when the controller client is first needed.
        """
        from flurm.client.connection import find_cluster
        from flurm.config.errors import ConfigError

        with contextlib.suppress(ConfigError):
            self._config = None if selected_login() else find_cluster()
        return self._config

    def __call__(self) -> ControllerClient:
        """Return the controller client, creating it on the first call. Raises NotConfiguredError."""
        if self.client is None:
            from flurm.client.connection import client_from_config
            from flurm.client.version_negotiation import NegotiatingClient

            self.client = NegotiatingClient(client_from_config(self._config), prints_auth_errors=True)
        return self.client


def main() -> int:
    """Run `python -m flurm.client.main squeue ...`, for shells without the `flurm` command."""
    ensure_utf8_mode()
    tune_gc()
    prepare_command(sys.argv[1])
    return run_and_flush(lambda: run(sys.argv[1], sys.argv[2:]))


if __name__ == "__main__":
    sys.exit(main())

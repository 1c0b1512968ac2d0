"""Entry point of the `flurm` command, which dispatches to subcommands, Slurm clients and daemons.

Each command has its own module, imported on demand so that `flurm squeue` does not load the daemon's code. The exit
status is 0 for success, 1 for failure, 2 for a usage error and 130 for an interrupt.
"""

from __future__ import annotations

import importlib
import os
import sys
from keyword import iskeyword
from pathlib import Path
from typing import Any

import click

from flurm import __version__
from flurm.aliases import install_aliases
from flurm.cli.daemons import early_signals
from flurm.util.gc_tuning import tune_gc
from flurm.util.output_errors import BROKEN_PIPE, INTERRUPTED, format_output_error, has_unwritable_output, run_and_flush
from flurm.util.signal_reset import reset_inherited_signals
from flurm.util.utf8 import ensure_utf8_mode

CLIENT_COMMANDS = (
    "sbatch", "srun", "salloc", "sattach", "sbcast", "squeue", "sinfo", "scancel", "scontrol",
    "sacct", "sacctmgr", "sreport", "sshare", "sprio", "scrontab", "sstat", "sdiag", "strigger",
)  # fmt: skip
DAEMON_COMMANDS = {name: f"flurm.cli.{name}" for name in ("slurmctld", "slurmd", "slurmdbd")}
"""Module of each daemon that takes Slurm's command line."""
COMMAND_GROUPS = {
    "Jobs": {
        "run": "Run a command as a job and stream its output.",
        "submit": "Submit a command or script as a batch job.",
        "queue": "List pending and running jobs.",
        "logs": "Print the output of a batch job.",
        "show": "Show the details of a job.",
        "why": "Explain why a job is pending.",
        "wait": "Wait for jobs to finish.",
        "cancel": "Cancel jobs.",
        "plan": "Show when and where jobs are expected to run.",
        "stats": "Summarize your recent jobs and CPU usage.",
        "login": "Print a login link for the web UI.",
    },
    "Cluster": {
        "start": "Start the controller in the background.",
        "stop": "Stop the controller; running jobs continue.",
        "status": "Show the health of the cluster.",
        "nodes": "List nodes, diagnose them and manage join tokens.",
        "doctor": "Check this host for problems and suggest fixes.",
        "foreground": "Run the controller in the foreground.",
    },
    "Administration": {
        "cluster": "Manage the controllers and their Raft leadership.",
        "drain": "Stop accepting new jobs on the whole cluster.",
        "resume": "Accept new jobs again after `flurm drain`.",
        "backup": "Create, verify and restore backups.",
        "cert": "Manage the controllers' TLS certificates.",
        "audit": "Show the audit log of job and cluster changes.",
        "storage": "Check, inspect and repair a state directory.",
    },
    "Setup and migration from Slurm": {
        "check-config": "Validate a slurm.conf and list differences from Slurm.",
        "import": "Import jobs or accounting data from Slurm.",
        "install-links": "Install FLURM under Slurm's program names.",
        "client-config": "Print a slurm.conf for Slurm's client commands.",
        "completion": "Set up tab completion for bash, zsh or fish.",
        "man-pages": "Install the man pages.",
    },
    "Upgrades": {
        "upgrade": "Upgrade controllers without restarting them.",
        "versions": "List the running, previous and available releases.",
        "release": "Prepare and compare releases for `flurm upgrade`.",
        "reload": "Reload one Python module in the running controller.",
    },
    "Debugging": {
        "scheduler": "Show scheduler statistics or run a scheduling cycle.",
        "log-level": "Show or change the controller's log level.",
        "observer": "Monitor the cluster in a terminal UI.",
        "tree": "Show the controller's supervision tree.",
        "top": "Show the controller's busiest internal processes.",
        "trace": "Trace the messages of one internal process.",
        "eval": "Evaluate a Python expression in the controller.",
        "remote_console": "Open a Python prompt in the controller.",
        "simulate": "Simulate cluster faults or replay a workload.",
        "wire": "Record and decode Slurm protocol messages.",
    },
}
"""The summary of each command, under its heading in `flurm --help`."""
COMMANDS = {name: summary for commands in COMMAND_GROUPS.values() for name, summary in commands.items()}


class LazyGroup(click.Group):
    """A click group that imports each subcommand from `flurm.cli.<prefix><name>` on demand.

    A module name that would be a Python keyword has a trailing underscore.
    """

    def __init__(
        self, *args: Any, commands_by_module: dict[str, str] = COMMANDS, prefix: str = "", **kwargs: Any
    ) -> None:
        """Create a click group without importing its subcommands.

        `commands_by_module` maps each subcommand name to its one-line help. The subcommand's module is
        `flurm.cli.<prefix><name>`.
        """
        super().__init__(*args, **kwargs)
        self.summaries, self._prefix = commands_by_module, prefix

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the subcommand names. The Slurm-compatible commands are listed in the epilog instead."""
        return list(self.summaries)

    def get_command(self, ctx: click.Context, name: str) -> click.Command | None:
        """Import and return the subcommand `name`, or return None if it does not exist."""
        if name not in self.summaries:
            return None
        stem = f"{self._prefix}{name.replace('-', '_')}"
        module = importlib.import_module(f"flurm.cli.{stem}_" if iskeyword(stem) else f"flurm.cli.{stem}")
        return _expand_short_help(module.command)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the command list with full summaries, without importing any command."""
        groups = COMMAND_GROUPS if self.summaries is COMMANDS else {"Commands": self.summaries}
        width = max(map(len, self.summaries))
        for heading, commands in groups.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), summary) for name, summary in commands.items()])


def _expand_short_help(command: click.Command) -> click.Command:
    """Set each subcommand's short help to its whole first sentence, and return `command`.

    Click would otherwise truncate it to the line width.
    """
    for subcommand in getattr(command, "commands", {}).values():
        subcommand.short_help = _expand_short_help(subcommand).get_short_help_str(sys.maxsize)
    return command


@click.group(
    cls=LazyGroup,
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog="Slurm-compatible commands, run as `flurm NAME` with Slurm's options: "
    + ", ".join((*CLIENT_COMMANDS, *DAEMON_COMMANDS))
    + ".",
)
@click.version_option(__version__, prog_name="flurm")
def group() -> None:
    """FLURM is a fault-tolerant, Slurm-compatible workload manager.

    Run `flurm COMMAND --help` for the options of a command.

    \b
    Examples:
      flurm start
      flurm run echo hello
      flurm submit --time 2h job.sh
    """


config_option = click.option(
    "--config",
    "config_path",
    type=click.Path(dir_okay=False, path_type=Path),
    envvar="FLURM_CONF",
    help="Configuration file (default: $FLURM_CONF, then /etc/flurm/flurm.toml, then built-in defaults).",
)
"""The --config option of the commands that read a flurm.toml."""


def main(argv: list[str] | None = None) -> int:
    """Entry point of the `flurm` program."""
    if argv is None:
        ensure_utf8_mode()
        reset_inherited_signals()
    tune_gc()
    args = sys.argv[1:] if argv is None else argv
    status = run_and_flush(lambda: _dispatch(_normalize_args(args)))
    if argv is None and args[:1] == ["sbatch"] and not status:
        _exit_without_cleanup()
    return status


def _exit_without_cleanup() -> None:
    """Exit at once after sbatch succeeds, unless SPANK support is loaded.

    Python's shutdown takes as long as a job takes to start, and programs that call sbatch lose messages that their job
    sends before sbatch exits. SPANK plugins need a normal exit to flush C's output buffers.
    """
    if "flurm.client.spank" not in sys.modules:
        os._exit(0)


def _dispatch(arguments: list[str]) -> int:
    """Run the daemon, Slurm client or click command that `arguments` name, and return its status."""
    if arguments and arguments[0] in DAEMON_COMMANDS:
        daemon = importlib.import_module(DAEMON_COMMANDS[arguments[0]])
        status: int = daemon.main(arguments[1:])
        return status
    if arguments[:1] == ["foreground"]:
        early_signals.defer_signals()
    try:
        if arguments and arguments[0] in CLIENT_COMMANDS:
            from flurm.client.main import run

            return run(arguments[0], arguments[1:])
        return _run_click_command(arguments)
    except Exception as error:
        if arguments[:1] == ["foreground"]:  # The full traceback belongs in the daemon's log.
            raise
        if isinstance(error, OSError) and has_unwritable_output():
            raise
        from flurm.cli.error_messages import report_internal_error

        report_internal_error(error)
        return 1


def _normalize_args(args: list[str]) -> list[str]:
    """Rewrite `help COMMAND` as `COMMAND --help`, and move a leading --config after the command."""
    first = args[0] if args else ""
    if first == "help":
        return [*args[1:], "--help"]
    count = 2 if first == "--config" else 1 if first.startswith("--config=") else 0
    if not count or len(args) <= count:
        return args[count:]
    rest, command, depth = args[count:], group, 0
    while isinstance(command, click.Group) and depth < len(rest):
        command, depth = command.get_command(click.Context(command), rest[depth]), depth + 1  # type: ignore[assignment]
    return [*rest[:depth], *args[:count], *rest[depth:]]


def _run_click_command(arguments: list[str]) -> int:
    """Run a click command, print any error and return the exit status."""
    try:
        result = group.main(args=arguments, prog_name="flurm", standalone_mode=False)
    except click.UsageError as error:
        from flurm.cli.error_messages import add_suggestion

        add_suggestion(error, (*CLIENT_COMMANDS, *DAEMON_COMMANDS)).show()
        return 2
    except click.ClickException as error:
        error.show()
        return 1
    except click.Abort as abort:
        return INTERRUPTED if isinstance(abort.__cause__, KeyboardInterrupt) else 1
    except BrokenPipeError:
        return BROKEN_PIPE  # The reader closed the pipe.
    except OSError as error:
        click.echo(f"Error: {format_output_error(error)}", err=True)
        return 1
    return result if isinstance(result, int) else 0


install_aliases(__name__)

if __name__ == "__main__":
    sys.exit(main())

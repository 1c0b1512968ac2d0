"""The `flurm` command: start, look at and stop a controller, and FLURM's own client commands.

Each command lives in a file of its own and is imported when it is called, so that `flurm squeue` does not wait for what
only the daemon needs. Exit status: 0 done, 1 failed, 2 wrong usage, 130 interrupted.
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
from flurm.cli.daemons import early_signals
from flurm.collector import spare_the_collector
from flurm.inherited import hear_signals
from flurm.streams import BROKEN_PIPE, INTERRUPTED, is_stuck, to_the_end, told_of_output
from flurm.utf8 import speak_utf8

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


class Commands(click.Group):
    """Finds a command's module by its name: `flurm.cli.<prefix><name>`, with `_` behind a word of Python's."""

    def __init__(
        self, *args: Any, commands_by_module: dict[str, str] = COMMANDS, prefix: str = "", **kwargs: Any
    ) -> None:
        super().__init__(*args, **kwargs)
        self.summaries, self._prefix = commands_by_module, prefix

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Daemon commands only; the client commands are told of in the epilog."""
        return list(self.summaries)

    def get_command(self, ctx: click.Context, name: str) -> click.Command | None:
        """The command of that name, None where there is none."""
        if name not in self.summaries:
            return None
        stem = f"{self._prefix}{name.replace('-', '_')}"
        module = importlib.import_module(f"flurm.cli.{stem}_" if iskeyword(stem) else f"flurm.cli.{stem}")
        return _with_whole_lines(module.command)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """From the table: no line is cut short, and no command is imported."""
        groups = COMMAND_GROUPS if self.summaries is COMMANDS else {"Commands": self.summaries}
        width = max(map(len, self.summaries))
        for heading, commands in groups.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), summary) for name, summary in commands.items()])


def _with_whole_lines(command: click.Command) -> click.Command:
    """Have a group list its commands with their first sentences; click would cut them where the line ends."""
    for each in getattr(command, "commands", {}).values():
        each.short_help = _with_whole_lines(each).get_short_help_str(sys.maxsize)
    return command


@click.group(
    cls=Commands,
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
"""The option that every command takes."""


def main(argv: list[str] | None = None) -> int:
    """Entry point of the `flurm` program."""
    if argv is None:
        speak_utf8()
        hear_signals()
    spare_the_collector()
    words = sys.argv[1:] if argv is None else argv
    status = to_the_end(lambda: _dispatch(_in_order(words)))
    if argv is None and words[:1] == ["sbatch"] and not status:
        _end_before_the_job_begins()
    return status


def _end_before_the_job_begins() -> None:
    """Python takes as long to clear up as a job to start, and programs that call sbatch lose what their job tells them
    before sbatch has ended. SPANK plugins are owed an ordinary end: they may have printed into C's buffers."""
    if "flurm.client.spank" not in sys.modules:
        os._exit(0)


def _dispatch(arguments: list[str]) -> int:
    if arguments and arguments[0] in DAEMON_COMMANDS:
        daemon = importlib.import_module(DAEMON_COMMANDS[arguments[0]])
        status: int = daemon.main(arguments[1:])
        return status
    if arguments[:1] == ["foreground"]:
        early_signals.put_off()
    try:
        if arguments and arguments[0] in CLIENT_COMMANDS:
            from flurm.client.main import run

            return run(arguments[0], arguments[1:])
        return _run(arguments)
    except Exception as error:
        if arguments[:1] == ["foreground"]:  # a daemon's log is the place for all of it
            raise
        if isinstance(error, OSError) and is_stuck():
            raise
        from flurm.cli.mistakes import tell_of_fault

        tell_of_fault(error)
        return 1


def _in_order(words: list[str]) -> list[str]:
    """`flurm help start` and `flurm --config FILE status` as they are meant."""
    first = words[0] if words else ""
    if first == "help":
        return [*words[1:], "--help"]
    count = 2 if first == "--config" else 1 if first.startswith("--config=") else 0
    if not count or len(words) <= count:
        return words[count:]
    rest, command, depth = words[count:], group, 0
    while isinstance(command, click.Group) and depth < len(rest):
        command, depth = command.get_command(click.Context(command), rest[depth]), depth + 1  # type: ignore[assignment]
    return [*rest[:depth], *words[:count], *rest[depth:]]


def _run(arguments: list[str]) -> int:
    try:
        ended_with = group.main(args=arguments, prog_name="flurm", standalone_mode=False)
    except click.UsageError as error:
        from flurm.cli.mistakes import with_suggestion

        with_suggestion(error, (*CLIENT_COMMANDS, *DAEMON_COMMANDS)).show()
        return 2
    except click.ClickException as error:
        error.show()
        return 1
    except click.Abort as why:
        return INTERRUPTED if isinstance(why.__cause__, KeyboardInterrupt) else 1
    except BrokenPipeError:
        return BROKEN_PIPE  # whoever read has seen enough
    except OSError as error:
        click.echo(f"Error: {told_of_output(error)}", err=True)
        return 1
    return ended_with if isinstance(ended_with, int) else 0


if __name__ == "__main__":
    sys.exit(main())

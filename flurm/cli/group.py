"""The click group of FLURM's own subcommands, such as `flurm start`. Each has a module that is imported on demand."""

import importlib
import sys
from keyword import iskeyword
from pathlib import Path
from typing import Any

import click

from flurm import __version__
from flurm.cli.slurm_programs import CLIENT_COMMANDS, DAEMON_COMMANDS
from flurm.util.output_errors import BROKEN_PIPE, INTERRUPTED, format_output_error

COMMAND_GROUPS = {
    "Jobs": {
        "run": "Run a command as a job and stream its output.",
        "submit": "Submit a command or script as a batch job.",
        "sweep": "Submit a command for each combination of parameters.",
        "results": "Show the parameters and metrics of a job's tasks.",
        "queue": "List pending and running jobs.",
        "history": "List your recent jobs and their results.",
        "logs": "Print the output of a batch job.",
        "ls": "List the files in a job's directory.",
        "cp": "Copy files to or from a job's directory.",
        "clean": "List or delete your jobs' directories on the nodes.",
        "data": "Store data sets for jobs with --data.",
        "show": "Show the details of a job.",
        "why": "Explain why a job is pending or has failed.",
        "wait": "Wait for jobs to finish.",
        "pause": "Let a job save, and free its resources.",
        "continue": "Continue a paused or ended job from its files.",
        "retry": "Submit a failed job or failed array tasks again.",
        "rerun": "Submit a finished job again with its recorded code.",
        "cancel": "Cancel jobs.",
        "dev": "Start a job for SSH, VS Code or Jupyter.",
        "ssh": "Open a shell or run a command in one of your jobs.",
        "ssh-config": "Set up SSH for VS Code, scp and rsync.",
        "forward": "Forward a local port to a port or Jupyter in a job.",
        "ui": "Open the web UI in your browser, also from a laptop.",
        "tensorboard": "Run your TensorBoard on the event files of jobs.",
        "plan": "Show when and where jobs are expected to run.",
        "gpus": "List the GPUs with their jobs and measured use.",
        "quota": "Show and change the GPU quotas of users and accounts.",
        "stats": "Summarize your recent jobs and their CPU and GPU use.",
        "usage": "List GPU hours and CPU hours by user or account.",
        "notify": "Manage where your jobs send notifications.",
        "login": "Log in to the web UI, or to a cluster from a laptop.",
        "logout": "End this computer's login to a cluster.",
    },
    "Cluster": {
        "start": "Start the controller in the background.",
        "stop": "Stop the controller; running jobs continue.",
        "init": "Start a cluster that other hosts can join.",
        "join": "Add this host to a cluster with a token.",
        "leave": "Drain this host and remove it from its cluster.",
        "prepare-host": "Make a host of the cluster ready for users' scripts.",
        "status": "Show the health of the cluster.",
        "nodes": "List nodes, diagnose them and manage join tokens.",
        "doctor": "Check this host for problems and suggest fixes.",
        "foreground": "Run the controller in the foreground.",
    },
    "Administration": {
        "config": "Show and change the configuration of the whole cluster.",
        "cluster": "Manage the controllers and their Raft leadership.",
        "drain": "Stop new jobs on nodes, or on the whole cluster.",
        "resume": "Accept new jobs again, or return nodes to service.",
        "users": "Add, remove and list the users of all hosts.",
        "remote": "Manage access from computers outside the cluster.",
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
        "upgrade": "Upgrade running controllers and node daemons.",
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
GROUP_PACKAGES = dict(zip(COMMAND_GROUPS, ("jobs", "cluster", "admin", "setup", "upgrades", "debug"), strict=True))
"""The package in `flurm.cli` that has the commands under each heading."""
FOLDED_GROUP = "Debugging"
"""`flurm --help` gives only the names of these commands."""
COMMANDS = {name: summary for commands in COMMAND_GROUPS.values() for name, summary in commands.items()}
_PACKAGE_OF = {name: GROUP_PACKAGES[heading] for heading, commands in COMMAND_GROUPS.items() for name in commands}


class LazyGroup(click.Group):
    """A click group that imports each subcommand from the module of its name on demand.

    A module name that would be a Python keyword has a trailing underscore.
    """

    def __init__(
        self, *args: Any, commands_by_module: dict[str, str] = COMMANDS, prefix: str = "", **kwargs: Any
    ) -> None:
        """Create a click group without importing its subcommands.

        `commands_by_module` maps each subcommand name to its one-line help. The subcommand's module is
        `flurm.cli.<prefix><name>`, or without a prefix is in the package of the command's heading.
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
        prefix, stem = self._prefix or f"{_PACKAGE_OF[name]}.", name.replace("-", "_")
        module = importlib.import_module(f"flurm.cli.{prefix}{stem}{'_' * iskeyword(stem)}")
        return _expand_short_help(module.command)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the command list with full summaries, without importing any command."""
        groups = COMMAND_GROUPS if self.summaries is COMMANDS else {"Commands": self.summaries}
        width = max(map(len, self.summaries))
        for heading, commands in groups.items():
            with formatter.section(heading):
                if heading == FOLDED_GROUP:
                    formatter.write_text(", ".join(commands))
                else:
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

    Run `flurm COMMAND --help` for the options of a command. JOB is an ID, or the name of your latest such job.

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


def count_command_words(args: list[str]) -> int:
    """Return how many leading arguments name the command, such as 2 for `cluster status --json`."""
    command, depth = group, 0
    while isinstance(command, click.Group) and depth < len(args):
        command, depth = command.get_command(click.Context(command), args[depth]), depth + 1  # type: ignore[assignment]
    return depth


def run_click_command(arguments: list[str]) -> int:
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

"""Entry point of the `flurm` command, which dispatches to subcommands, Slurm clients and daemons.

Each command has its own module, imported on demand so that `flurm squeue` loads neither the daemon's code nor click.
The exit status is 0 for success, 1 for failure, 2 for a usage error and 130 for an interrupt.
"""

import importlib
import os
import sys

from flurm.cli.slurm_programs import CLIENT_COMMANDS, DAEMON_COMMANDS
from flurm.client import native_launcher


def main(argv: list[str] | None = None) -> int:
    """Entry point of the `flurm` program."""
    if argv is None:
        native_launcher.hand_over()
    # A command that goes to a warm process does not need these.
    from flurm.client.startup import prepare_command
    from flurm.util.gc_tuning import tune_gc
    from flurm.util.output_errors import run_and_flush
    from flurm.util.signal_reset import reset_inherited_signals
    from flurm.util.utf8 import ensure_utf8_mode

    if argv is None:
        ensure_utf8_mode()
        native_launcher.restore_process_name()
        reset_inherited_signals()
    tune_gc()
    args = sys.argv[1:] if argv is None else argv
    is_short = argv is None and native_launcher.is_short_command(args)
    if is_short or (argv is None and args and args[0] in CLIENT_COMMANDS):
        prepare_command(args[0])
    status = run_and_flush(lambda: dispatch(_normalize_args(args)))
    if not status and (is_short or (argv is None and args[:1] == ["srun"])):
        _exit_without_cleanup()
    return status


def _exit_without_cleanup() -> None:
    """Exit at once after a command succeeds, unless SPANK support is loaded.

    Python's shutdown takes as long as a job takes to start, and programs that call sbatch lose messages that their job
    sends before sbatch exits. SPANK plugins need a normal exit to flush C's output buffers.
    """
    if "flurm.client.spank" not in sys.modules:
        os._exit(0)


def dispatch(arguments: list[str]) -> int:
    """Run the daemon, Slurm client or click command that `arguments` name, and return its status."""
    if arguments and arguments[0] in DAEMON_COMMANDS:
        daemon = importlib.import_module(DAEMON_COMMANDS[arguments[0]])
        status: int = daemon.main(arguments[1:])
        return status
    if arguments[:1] == ["foreground"]:
        from flurm.cli.daemons import early_signals

        early_signals.defer_signals()
        from flurm.cli.daemons.startup_imports import importing_daemon_code

        with importing_daemon_code():
            importlib.import_module("flurm.cli.cluster.foreground")
    try:
        if arguments and arguments[0] in CLIENT_COMMANDS:
            from flurm.client.main import run

            return run(arguments[0], arguments[1:])
        from flurm.cli.group import run_click_command

        return run_click_command(arguments)
    except Exception as error:
        if arguments[:1] == ["foreground"]:  # The full traceback belongs in the daemon's log.
            raise
        from flurm.util.output_errors import has_unwritable_output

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
    from flurm.cli.group import count_command_words

    rest = args[count:]
    depth = count_command_words(rest)
    return [*rest[:depth], *args[:count], *rest[depth:]]


if __name__ == "__main__":
    sys.exit(main())

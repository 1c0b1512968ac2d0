"""`flurm remote_console`: a Python prompt inside the running controller, with completion and history."""

import code
import contextlib
import os
import uuid
from pathlib import Path
from typing import Any

import click

from flurm.cli.common import NotRunningError, control_request, read_config
from flurm.cli.control import evaluate
from flurm.cli.group import config_option
from flurm.config import Config

PROMPT, CONTINUATION_PROMPT = "flurm> ", "  ...> "
EXIT_COMMANDS = ("exit", "exit()", "quit", "quit()", "q().")
HISTORY_LINES = 2000


@click.command(name="remote_console")
@config_option
@click.option(
    "--timeout", "timeout_s", default=30.0, show_default=True, help="Interrupt each statement after this many seconds."
)
def command(config_path: Path | None, timeout_s: float) -> None:
    """Open a Python prompt in the running controller.

    Type help() to list the available functions, and exit or Ctrl-D to quit. Tab completes names, and `_` holds the last
    result. Run this command on a controller host as root or as the controller's user.

    \b
    Example:
      flurm remote_console
    """
    config = read_config(config_path)
    session = uuid.uuid4().hex
    banner = evaluate(config, "status()", session=session)
    click.echo(banner["text"] or banner["error"] or "")
    click.echo("Type help() to list the available functions, or exit to quit.")
    with _line_editing(config, session):
        _run_repl(config, session, timeout_s)


def _run_repl(config: Config, session: str, timeout_s: float) -> None:
    """Read statements and evaluate them in the controller until the user exits."""
    lines: list[str] = []
    while True:
        try:
            lines.append(input(CONTINUATION_PROMPT if lines else PROMPT))
        except EOFError:
            click.echo()
            return
        except KeyboardInterrupt:
            click.echo()
            lines.clear()
            continue
        source = "\n".join(lines)
        if source.strip() in EXIT_COMMANDS:
            return
        if not source.strip():
            lines.clear()
            continue
        if _is_incomplete(source):
            continue
        lines.clear()
        _print_response(evaluate(config, source, session=session, timeout_s=timeout_s))


def _is_incomplete(source: str) -> bool:
    """Return whether the statement needs another line. The controller reports syntax errors."""
    try:
        return code.compile_command(source) is None
    except SyntaxError, ValueError, OverflowError:
        return False


def _print_response(response: dict[str, Any]) -> None:
    """Print the output of a statement evaluated in the controller, then its error or result."""
    click.echo(response.get("printed", ""), nl=False)
    if response["error"]:
        click.echo(response["error"], err=True)
    elif response["text"]:
        click.echo(response["text"])


@contextlib.contextmanager
def _line_editing(config: Config, session: str) -> Any:
    """Enable tab completion and persistent history in the block, if readline is available."""
    try:
        import readline
    except ImportError:
        yield
        return
    completions: list[str] = []

    def complete(text: str, state: int) -> str | None:
        """Return completion number `state` for readline, or None after the last one."""
        nonlocal completions
        if state == 0:
            with contextlib.suppress(NotRunningError):
                body = {"source": text, "session": session}
                completions = control_request(config, "/control/complete", method="POST", body=body)
        return completions[state] if state < len(completions) else None

    readline.set_completer(complete)
    readline.set_completer_delims(" \t\n()[]{},:=+-*/<>\"'")
    readline.parse_and_bind("bind ^I rl_complete" if readline.backend == "editline" else "tab: complete")
    history = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state") / "flurm" / "console_history"
    with contextlib.suppress(OSError):
        readline.read_history_file(history)
    try:
        yield
    finally:
        readline.set_history_length(HISTORY_LINES)
        with contextlib.suppress(OSError):
            history.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            readline.write_history_file(history)

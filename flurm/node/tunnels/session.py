"""The start of everything that the user runs through a tunnel: shells, commands, sftp and Jupyter.

`exec_in_job` is the only place that does so. sshd reaches it through its ForceCommand, which is `main`.
"""

import json
import os
import re
import signal
import sys
from pathlib import Path
from typing import NoReturn, TypedDict

from flurm.node.images import entry
from flurm.node.tunnels import locked_password

SESSION_FILE = "session.json"
_FILE_TRANSFER = re.compile(r"\S*(sftp-server\b|rsync --server |scp (-\w+ )*-\w*[tf] )")
"""The commands that run outside a job's container, whose image rarely has them."""
_ACCOUNT_VARIABLES = ("HOME", "USER", "LOGNAME", "SHELL", "PATH")
_SSH_VARIABLES = ("TERM", "DISPLAY", "SSH_AUTH_SOCK", "SSH_CLIENT", "SSH_CONNECTION", "SSH_TTY")


class Session(TypedDict):
    """The job's environment and working directory, and the user's shell."""

    environment: dict[str, str]
    work_dir: str
    shell: str


def exec_in_job(session: Session, command: str | None, variables: dict[str, str], shell: str = "") -> NoReturn:
    """Replace this process with a shell that runs `command`, or with an interactive one. Raises OSError.

    It is not a login shell, because /etc/profile would replace the job's PATH.
    """
    shell = shell or session["shell"]
    os.chdir(session["work_dir"])
    environment = session["environment"] | variables | {"PWD": session["work_dir"]}
    if (step_directory := environment.pop(entry.STEP_VARIABLE, "")) and not _FILE_TRANSFER.match(command or ""):
        try:
            environment = entry.enter(Path(step_directory), environment)
        except entry.ContainerError as error:
            raise OSError(f"the job's container is not available. {error}") from None
        shell = entry.login_shell(shell)
    for signum in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these.
        signal.signal(signum, signal.SIG_DFL)
    os.execve(shell, [shell] if command is None else [shell, "-c", command], environment)  # noqa: S606


def main() -> None:
    """Start what the ssh client has asked for. The argument is the step's scratch directory."""
    try:
        locked_password.restore_shadow(Path(sys.argv[1]))
        session: Session = json.loads(Path(sys.argv[1], SESSION_FILE).read_bytes())
        if not Path(session["work_dir"]).is_dir():
            print(f"flurm: {session['work_dir']} is gone; starting in {Path.cwd()}", file=sys.stderr)
            session["work_dir"] = str(Path.cwd())
        account = {name: os.environ[name] for name in _ACCOUNT_VARIABLES if name in os.environ}
        # Those of the terminal in which the job was submitted would lead nowhere.
        own = {name: value for name, value in session["environment"].items() if not _is_of_terminal(name)}
        session["environment"] = account | own
        variables = {name: os.environ[name] for name in _SSH_VARIABLES if name in os.environ}
        exec_in_job(session, os.environ.get("SSH_ORIGINAL_COMMAND"), variables)
    except OSError as error:
        sys.exit(f"flurm: cannot start the session: {error}")


def _is_of_terminal(name: str) -> bool:
    return name in _SSH_VARIABLES or name in ("TMUX", "TMUX_PANE", "STY", "COLUMNS", "LINES")

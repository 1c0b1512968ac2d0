"""scrontab: list, edit, replace or remove a user's recurring jobs."""

import os
import pwd
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.options import UsageError, flag, parse, with_arg
from flurm.client.scrontab.parser import parse_crontab
from protocol import messages as wire
from protocol.constants import MessageType
from protocol.errno import Errno, errno_text

OPTIONS = (flag("edit", "e"), flag("list", "l"), flag("remove", "r"), with_arg("user", "u"), flag("verbose", "v"))
_EXAMPLE = (
    "# Put sbatch options on #SCRON lines, followed by: minute hour day month weekday command\n##SCRON "
    "-t 10\n#0 3 * * * date\n"
)


def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run scrontab and return the exit status. A file operand, or `-`, replaces the crontab."""
    parsed, files = parse("scrontab", OPTIONS, argv)
    options = dict(parsed)
    if len(files) + len(options.keys() - {"user"}) > 1:
        raise UsageError("scrontab: error: expected only one of -e, -l, -r or a file name; use -u to specify a user")
    try:
        user = pwd.getpwuid(os.getuid()) if (name := options.get("user")) is None else pwd.getpwnam(name)
    except KeyError:
        raise CommandError(f"scrontab: fatal: Could not find user {options.get('user', os.getuid())}") from None
    if "list" in options:
        text = _fetch_crontab(user, controller())
        print(text or f"no crontab for {user.pw_name}\n", end="")
        return int(not text)
    if "remove" in options:
        _install_crontab("", user, controller())
    elif files:
        _install_crontab(
            _decode_crontab(sys.stdin.buffer.read() if files[0] == "-" else Path(files[0]).read_bytes()),
            user,
            controller(),
        )
    else:
        _edit_crontab(user, controller())
    return 0


def _decode_crontab(data: bytes) -> str:
    """Decode a UTF-8 crontab and normalize its newlines.

    Raises CommandError for invalid text or a NUL byte.
    """
    try:
        text = data.decode("utf-8-sig")
    except UnicodeError as error:
        raise CommandError(f"scrontab: error: the crontab is not valid UTF-8: {error}") from error
    if "\0" in text:
        raise CommandError("scrontab: error: the crontab contains a NUL byte")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _to_command_error(error: RpcError, call: str) -> CommandError:
    """Convert a failed crontab RPC to scrontab's error. `call` is "request" or "update".

    A generic SLURM_ERROR is reported as scrontab being disabled.
    """
    if error.number in (Errno.SLURM_ERROR, -1):
        return CommandError("scrontab: fatal: scrontab is disabled on this cluster")
    return CommandError(f"scrontab: fatal: slurm_{call}_crontab failed: {error.message or error}")


def _fetch_crontab(user: pwd.struct_passwd, controller: ControllerClient) -> str:
    """Fetch a user's crontab, or "" if there is none, marking disabled lines with `#DISABLED: `."""
    try:
        response = controller.fetch(wire.CrontabResponse, MessageType.REQUEST_CRONTAB, wire.CrontabRequest(user.pw_uid))
    except RpcError as error:
        if error.number == Errno.ESLURM_JOB_SCRIPT_MISSING:
            return ""
        raise _to_command_error(error, "request") from error
    disabled = [
        [*map(int, line_range.split("-"))] for line_range in (response.disabled_lines or "").split(",") if line_range
    ]
    lines = enumerate((response.crontab or "").removesuffix("\n").split("\n"), 1)
    return "".join(
        f"#DISABLED: {line}\n" if any(span[0] <= n <= span[-1] for span in disabled) else f"{line}\n"
        for n, line in lines
    )


def _install_crontab(text: str, user: pwd.struct_passwd, controller: ControllerClient) -> None:
    """Replace a user's crontab and its recurring jobs on the controller. Empty text removes them.

    Raises CommandError.
    """
    gid = os.getgid() if user.pw_uid == os.getuid() else user.pw_gid
    request = wire.CrontabUpdateRequest(
        text or None, wire.JobDescriptionList([*parse_crontab(text, user.pw_dir)]), user.pw_uid, gid
    )
    try:
        response = controller.fetch(wire.CrontabUpdateResponse, MessageType.REQUEST_UPDATE_CRONTAB, request)
    except RpcError as error:
        raise _to_command_error(error, "update") from error
    if response.return_code:
        print(f"There was an issue with the job submission on lines {response.failed_lines or '1-'}")
        print(f"The error code return was: {errno_text(response.return_code)}")
        print(f"The error message was: {response.err_msg or '(null)'}")
        raise CommandError("")


def _edit_crontab(user: pwd.struct_passwd, controller: ControllerClient) -> None:
    """Open the crontab in an editor and install the result. Rejected edits stay in the temporary file."""
    original = _fetch_crontab(user, controller) or _EXAMPLE
    with tempfile.NamedTemporaryFile(prefix="scrontab.", delete=False) as file:
        file.write(os.fsencode(original))
    path, editor = Path(file.name), os.environ.get("VISUAL") or os.environ.get("EDITOR") or "vi"
    try:
        if subprocess.run(["/bin/sh", "-c", f'{editor} "$0"', path], check=False).returncode:
            raise CommandError(f"scrontab: error: the editor {editor} failed")
        if (text := _decode_crontab(path.read_bytes())) != original:
            _install_crontab(text, user, controller)
    except CommandError as error:
        raise CommandError(
            f"{error}\nscrontab: the crontab was not changed; your edits are saved in {path}".lstrip()
        ) from error
    path.unlink()

"""scrontab: list, edit, replace or remove a user's recurring jobs."""

from __future__ import annotations

import codecs
import os
import pwd
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.options import UsageError, flag, parse, takes
from flurm.client.scrontab.table import jobs_of
from protocol import messages as wire
from protocol.constants import MessageType
from protocol.errno import Errno, errno_text

__all__ = ["OPTIONS", "run"]

OPTIONS = (flag("edit", "e"), flag("list", "l"), flag("remove", "r"), takes("user", "u"), flag("verbose", "v"))
_EXAMPLE = (
    "# Put sbatch options on #SCRON lines, followed by: minute hour day month weekday command\n##SCRON "
    "-t 10\n#0 3 * * * date\n"
)


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """With a file, or `-`, that is the new crontab."""
    given, files = parse("scrontab", OPTIONS, argv)
    options = dict(given)
    if len(files) + len(options.keys() - {"user"}) > 1:
        raise UsageError("scrontab: error: expected only one of -e, -l, -r or a file name; use -u to specify a user")
    try:
        user = pwd.getpwuid(os.getuid()) if (name := options.get("user")) is None else pwd.getpwnam(name)
    except KeyError:
        raise CommandError(f"scrontab: fatal: Could not find user {options.get('user', os.getuid())}") from None
    if "list" in options:
        text = _read(user, controller())
        print(text or f"no crontab for {user.pw_name}\n", end="")
        return int(not text)
    if "remove" in options:
        _write("", user, controller())
    elif files:
        _write(_text(sys.stdin.buffer.read() if files[0] == "-" else Path(files[0]).read_bytes()), user, controller())
    else:
        _edit(user, controller())
    return 0


def _text(data: bytes) -> str:
    try:
        text = data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig")
    except UnicodeError as error:
        raise CommandError(f"scrontab: error: the crontab is not valid UTF-8: {error}") from error
    if "\0" in text:
        raise CommandError("scrontab: error: the crontab contains a NUL byte")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _refused(error: Refused, call: str) -> CommandError:
    if error.number in (Errno.SLURM_ERROR, -1):
        return CommandError("scrontab: fatal: scrontab is disabled on this cluster")
    return CommandError(f"scrontab: fatal: slurm_{call}_crontab failed: {error.message or error}")


def _read(user: pwd.struct_passwd, controller: Controller) -> str:
    try:
        found = controller.fetch(wire.CrontabResponse, MessageType.REQUEST_CRONTAB, wire.CrontabRequest(user.pw_uid))
    except Refused as error:
        if error.number == Errno.ESLURM_JOB_SCRIPT_MISSING:
            return ""
        raise _refused(error, "request") from error
    spans = [[*map(int, each.split("-"))] for each in (found.disabled_lines or "").split(",") if each]
    lines = enumerate((found.crontab or "").removesuffix("\n").split("\n"), 1)
    return "".join(f"{'#DISABLED: ' * any(each[0] <= n <= each[-1] for each in spans)}{line}\n" for n, line in lines)


def _write(text: str, user: pwd.struct_passwd, controller: Controller) -> None:
    gid = os.getgid() if user.pw_uid == os.getuid() else user.pw_gid
    asked = wire.CrontabUpdateRequest(
        text or None, wire.JobDescriptionList([*jobs_of(text, user.pw_dir)]), user.pw_uid, gid
    )
    try:
        answer = controller.fetch(wire.CrontabUpdateResponse, MessageType.REQUEST_UPDATE_CRONTAB, asked)
    except Refused as error:
        raise _refused(error, "update") from error
    if answer.return_code:
        print(f"There was an issue with the job submission on lines {answer.failed_lines or '1-'}")
        print(f"The error code return was: {errno_text(answer.return_code)}")
        print(f"The error message was: {answer.err_msg or '(null)'}")
        raise CommandError("")


def _edit(user: pwd.struct_passwd, controller: Controller) -> None:
    """What is refused stays in its file."""
    before = _read(user, controller) or _EXAMPLE
    with tempfile.NamedTemporaryFile(prefix="scrontab.", delete=False) as file:
        file.write(os.fsencode(before))
    path, editor = Path(file.name), os.environ.get("VISUAL") or os.environ.get("EDITOR") or "vi"
    try:
        if subprocess.run(["/bin/sh", "-c", f'{editor} "$0"', path], check=False).returncode:
            raise CommandError(f"scrontab: error: the editor {editor} failed")
        if (text := _text(path.read_bytes())) != before:
            _write(text, user, controller)
    except CommandError as error:
        raise CommandError(
            f"{error}\nscrontab: the crontab was not changed; your edits are saved in {path}".lstrip()
        ) from error
    path.unlink()

"""The `uv` that comes first on the PATH of a job with an environment, and runs the next one.

uv has no setting for extras, so a plain `uv sync` or `uv run` would replace the packages that --extra chose. It would
also write the lock again on a node whose settings differ from the submitter's. For the job's own project, the wrapper
therefore adds the job's selection and --frozen, unless the script passes such options or has edited the project. Calls
for other projects and for scripts with inline dependencies are left alone.

The wrapper is a shell script. It evaluates the commands that this module prints, so that uv inherits nothing of Python.

    python -m flurm.node.venvs.wrapper JOB [ARGUMENT]...
"""

import hashlib
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from flurm.node.venvs.layers import is_layered, merge_layers
from flurm.node.venvs.store import TOOLS_SUFFIX, Store, lock
from flurm.node.venvs.uv_arguments import Call, parse_call
from flurm.util.atomic_write import replace_file
from flurm.util.interpreter import package_environment
from flurm.util.uv_projects import find_nearest_project, find_workspace
from protocol.venvs import LINK_NAME, SELECTION_GUARD

_SYNCING_COMMANDS = ("run", "sync", "add", "remove", "version", "check")
_READING_COMMANDS = ("run", "sync", "export", "tree")
"""These update the lock only in passing."""
_LOCK_FLAGS = ("--locked", "--frozen", "--check", "--check-exists")
_RESOLVING_SECTIONS = ("Index options", "Resolver options")
_OTHER_PACKAGES = ("--package", "--only-group", "--only-dev")
_EXTRA_OPTIONS = ("--extra", "--all-extras", "--no-extra", "--no-all-extras")
_GROUP_OPTIONS = ("--group", "--no-group", "--all-groups", "--no-default-groups", "--dev", "--no-dev")
_PLAIN_RUN_OPTIONS = frozenset(
    ("--module", "--env-file", "--no-env-file", "--quiet", "--verbose", "--offline", "--directory", "--project",
     "--locked", "--frozen")
)  # fmt: skip
"""The options of `uv run` that ask for no other packages."""
_INLINE_METADATA = re.compile(rb"(?m)^# /// script\r?$")
_MAX_SCRIPT_BYTES = 16 << 20
_CANNOT_RUN = 126


class WrappedJob(NamedTuple):
    """The facts about a job that its wrapper needs. All paths are absolute."""

    directory: str
    shared: str
    workspace: str
    """The directory with the link to the job's layer."""
    member: str
    """The project in the workspace whose packages the job has."""
    arguments: list[str]
    checked_files: list[str]
    """The lock and the projects that it was checked against. Empty for a requirements file."""
    checked_digest: str
    python_request: str | None
    """UV_PYTHON, as it was for the build."""
    build_variables: dict[str, str]
    bundled_uv: str


def digest_files(paths: Iterable[str]) -> str:
    """Return a digest that changes with the content of any of these files. Raises OSError."""
    contents = (path.read_bytes() if path.is_file() else b"" for path in map(Path, paths))
    return hashlib.sha256(b"\0".join(contents)).hexdigest()


def install_wrapper(job: WrappedJob) -> None:
    """Write a job's wrapper. Raises OSError."""
    variables = (f"{name}={value}" for name, value in package_environment().items() if name != "PATH")
    python = [sys.executable, "-P", "-s", "-m", __spec__.name, json.dumps(job)]
    command = shlex.join(["/usr/bin/env", "-u", "PYTHONHOME", *variables, *python])
    bash = shutil.which("bash", path=os.defpath)  # dash would drop exported functions, such as `module`.
    shell = f"{bash} -p" if bash else "/bin/sh"
    text = f'#!{shell}\n_flurm_uv=$({command} "$@" < /dev/null) || exit\neval "$_flurm_uv"\n'
    (tools := Store(Path(job.directory)).tools).mkdir(exist_ok=True)
    replace_file(tools / "uv", os.fsencode(text), 0o755)


class _Planner:
    """Turns one call of the wrapper into calls of uv. Methods raise OSError or TimeoutExpired."""

    def __init__(self, job: WrappedJob, words: list[str]) -> None:
        self._job, self._store = job, Store(Path(job.directory))
        self._call: Call = parse_call(job.bundled_uv, words)
        directory = self._call.value("--directory") or os.environ.get("UV_WORKING_DIR") or "."
        self._work_dir = Path(os.path.realpath(directory))
        self.variables: dict[str, str] = {}
        """The variables to set for uv."""

    def plan(self) -> list[list[str]]:
        """Prepare the job's layer, and return the arguments of each call."""
        call = self._call
        if call.has("--help"):
            return [call.words]
        if call.subcommand == "pip":
            self._hand_over()
        elif call.subcommand == "venv":
            return [self._plan_venv()]
        elif call.subcommand in (*_SYNCING_COMMANDS, *_READING_COMMANDS, "lock") and (project := self._find_project()):
            return self._plan_for_own_project(is_same_member=project == Path(self._job.member).resolve())
        return [call.words]

    def _plan_for_own_project(self, *, is_same_member: bool) -> list[list[str]]:
        call, keeps_lock = self._call, self._should_keep_lock()
        selection = self._select() if is_same_member else []
        if call.subcommand == "run" and is_same_member and keeps_lock and self._is_in_sync():
            return [call.edited(["--no-sync"], _LOCK_FLAGS)]
        self.variables = {name: value for name, value in self._job.build_variables.items() if name not in os.environ}
        if call.subcommand in _SYNCING_COMMANDS:
            self._hand_over()
        if call.subcommand in ("add", "remove") and is_same_member and self._job.arguments:
            return self._plan_edit()
        added = selection if call.subcommand in ("run", "sync") else []
        if keeps_lock and call.subcommand in _READING_COMMANDS:
            return [call.edited([*added, "--frozen"], _LOCK_FLAGS)]
        if keeps_lock and call.subcommand == "lock":
            return [call.edited(["--quiet", "--check-exists"], _LOCK_FLAGS)]
        return [call.edited(added)]

    def _plan_edit(self) -> list[list[str]]:
        """Split `uv add` or `uv remove`, whose own sync takes no selection."""
        call = self._call
        if call.has("--no-sync", "--frozen", "--package"):
            return [call.words]
        selection = [*self._job.arguments]
        if group := call.value("--group"):
            selection += [f"--group={group}"] if call.subcommand == "add" else []
        exactness = ["--inexact"] if call.subcommand == "add" else []
        sync = ["sync", "--frozen", f"--project={self._job.member}", *exactness, *selection]
        return [call.edited(["--no-sync"]), sync]

    def _plan_venv(self) -> list[str]:
        """Let `uv venv` succeed as in a fresh clone. It keeps the packages, unless it asks for another environment."""
        call, own = self._call, self._store.own
        # Without an operand, uv uses the workspace's environment only in the directory of a project.
        is_in_project = find_nearest_project(self._work_dir) == self._work_dir and not call.operands
        directory = find_workspace(self._job.bundled_uv, self._work_dir) if is_in_project else self._work_dir
        if (directory / next(iter(call.operands), LINK_NAME)).resolve() != own.resolve():
            return call.words
        self._hand_over()
        if call.has("--clear", "--no-clear", "--allow-existing"):
            return call.words
        if call.has("--python"):
            return call.edited(["--clear"])
        return call.edited(["--allow-existing", f"--python={Path(self._job.shared, 'bin/python')}"])

    def _find_project(self) -> Path | None:
        """Return the project of the call if it belongs to the job's workspace."""
        call, start = self._call, self._work_dir
        if call.has("--script", "--gui-script", "--no-project") or os.environ.get("UV_NO_PROJECT"):
            return None
        script = start / next(iter(call.operands), "")
        if call.subcommand == "run" and not call.has("--module") and script.suffix in (".py", ".pyw"):
            if script.is_file() and _has_inline_metadata(script):
                return None
            start = script.parent
        chosen = call.value("--project") or os.environ.get("UV_PROJECT")
        project = find_nearest_project(Path(os.path.realpath(self._work_dir / chosen if chosen else start)))
        workspace = Path(self._job.workspace).resolve()
        is_own = project and workspace in (project, find_workspace(self._job.bundled_uv, project))
        return project if is_own else None

    def _select(self) -> list[str]:
        """Return those of the job's extras and groups for which the call has no options of its own."""
        if self._call.has(*_OTHER_PACKAGES):
            return []
        kinds = (kind for kind in (_EXTRA_OPTIONS, _GROUP_OPTIONS) if not self._call.has(*kind))
        wanted = {name for kind in kinds for name in kind}
        return [word for word in self._job.arguments if word.partition("=")[0] in wanted]

    def _should_keep_lock(self) -> bool:
        job, resolves = self._job, any(option.section in _RESOLVING_SECTIONS for option in self._call.options)
        return bool(job.checked_files) and not resolves and digest_files(job.checked_files) == job.checked_digest

    def _is_in_sync(self) -> bool:
        """Return whether the call asks for just the environment that the job began with, and still has."""
        is_plain = all(option.name in _PLAIN_RUN_OPTIONS for option in self._call.options)
        environment = Path(self._job.workspace, os.environ.get("UV_PROJECT_ENVIRONMENT") or LINK_NAME)
        is_same = environment.resolve() == self._store.own.resolve()
        has_same_python = os.environ.get("UV_PYTHON") == self._job.python_request
        return is_plain and is_same and has_same_python and is_layered(self._store.own)

    def _hand_over(self) -> None:
        """Make the job's layer an ordinary environment that uv may change or replace."""
        with lock(self._store.own):
            self._store.keep_own_layer()
            merge_layers(Path(self._job.shared), self._store.own)


def _has_inline_metadata(script: Path) -> bool:
    with script.open("rb") as file:
        return bool(_INLINE_METADATA.search(file.read(_MAX_SCRIPT_BYTES)))


def _find_next_uv(job: WrappedJob) -> str:
    """Return the user's uv, or else FLURM's. A job that another one has submitted may inherit that one's wrapper."""
    directories = (path for path in os.get_exec_path() if not path.endswith(TOOLS_SUFFIX))
    return shutil.which("uv", path=":".join(directories)) or job.bundled_uv


def main() -> int:
    """Print the shell commands that stand for a call of uv."""
    job = WrappedJob(*json.loads(sys.argv[1]))
    try:
        calls = (planner := _Planner(job, sys.argv[2:])).plan()
    except (OSError, subprocess.TimeoutExpired) as error:
        print(f"flurm: cannot prepare the job's Python environment for uv: {error}", file=sys.stderr)
        return _CANNOT_RUN
    lines = [f"unset {name}" for name, value in SELECTION_GUARD.items() if os.environ.get(name) == value]
    lines += [f"export {name}={shlex.quote(value)}" for name, value in planner.variables.items()]
    *earlier, last = (shlex.join([_find_next_uv(job), *arguments]) for arguments in calls)
    sys.stdout.buffer.write(os.fsencode("\n".join([*lines, *(f"{line} || exit" for line in earlier), f"exec {last}"])))
    return 0


if __name__ == "__main__":
    sys.exit(main())

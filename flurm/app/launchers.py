"""Programs named sbatch, srun and so on, which run FLURM's client commands with this process's Python."""

import contextlib
import os
import shlex
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

import structlog

from flurm.app import host_changes
from flurm.client import native_launcher
from flurm.config import Config
from flurm.util import atomic_write
from flurm.util.interpreter import needed_library_path

COMMAND_DIRECTORY = Path("/usr/local/bin")
SYSTEM_DIRECTORIES = (str(COMMAND_DIRECTORY), "/usr/bin", "/bin")
_MAX_SHEBANG_BYTES = 127
"""Linux before 5.1 truncates a longer shebang line."""

log = structlog.get_logger(__name__)


def client_program(name: str, flags: str) -> bytes:
    """Return the program to install for a client command: the native launcher where it applies, or else a script."""
    native = None if needed_library_path() else native_launcher.configured_copy(name, flags)
    return native or os.fsencode(client_script(name, flags))


def client_script(name: str, flags: str) -> str:
    """Return the text of the launcher script for a client command, or for `flurm` if the name is empty.

    A Python script is preferred: a shell would alter the job's environment, and `pkill srun` would not find the
    process.
    """
    shebang, libraries = f"#!{sys.executable} {flags}", needed_library_path()
    if len(os.fsencode(shebang)) <= _MAX_SHEBANG_BYTES and len(shebang.split()) == 2 and not libraries:
        select = f'sys.argv.insert(1, "{name}")\n' if name else ""
        return f"{shebang}\nimport sys\nfrom flurm.cli.main import main\n{select}sys.exit(main())\n"
    # A shebang line cannot start this interpreter, so a shell is needed. Prefer bash, because dash drops exported
    # functions such as `module`. With -p, bash passes them on and does not read BASH_ENV.
    bash = shutil.which("bash", path=os.defpath)
    setup = f"export LD_LIBRARY_PATH=${{LD_LIBRARY_PATH:+$LD_LIBRARY_PATH:}}{shlex.quote(':'.join(libraries))}\n"
    shell = f"{bash} -p" if bash else "/bin/sh"
    return shell_launcher(Path(sys.executable), f"flurm.cli.main {name}", flags, shell, setup if libraries else "")


def shell_launcher(
    program: Path, module: str, flags: str = "-X utf8 -P", shell: str = "/bin/sh", setup: str = ""
) -> str:
    """Return a shell script that runs the lines in `setup` and execs `module` with the interpreter `program`."""
    return f'#!{shell}\n{setup}exec {shlex.quote(str(program))} {flags} -m {module} "$@"\n'


def install_for_jobs(config: Config, spool_dir: str) -> str:
    """Return the directories for the end of jobs' PATH, separated by colons."""
    directories = _install_commands(config, spool_dir), _install_tools(spool_dir) if config.slurm_conf is None else ""
    return ":".join(filter(None, directories))


def _install_tools(spool_dir: str) -> str:
    """Return a directory with `flurm`, `uv` and `uvx`, or "". Their own directory has FLURM's Python too."""
    from uv import find_uv_bin

    directory = Path(spool_dir, "uv").absolute()
    try:
        directory.mkdir(exist_ok=True)
        directory.chmod(0o755)
        for name in ("uv", "uvx"):
            (link := directory / f".{name}").unlink(missing_ok=True)
            link.symlink_to(Path(find_uv_bin()).with_name(name))
            link.replace(directory / name)  # Jobs keep running while the daemon restarts.
        atomic_write.replace_file(directory / "flurm", os.fsencode(client_script("", _flags_for_jobs())), 0o755)
    except OSError as error:
        log.warning("cannot install flurm and uv for jobs", path=str(directory), reason=str(error))
        return ""
    return str(directory)


def _install_commands(config: Config, spool_dir: str) -> str:
    """Return a directory for jobs' PATH with the commands that Slurm does not provide on this host, or "".

    A personal cluster and root's `flurm start` change nothing outside their own directories, so this writes the
    commands into the spool.
    """
    if config.host_role and os.geteuid() == 0:  # A job that cron has submitted lacks this directory in its PATH.
        with contextlib.suppress(OSError):
            return str(COMMAND_DIRECTORY) if host_changes.is_enabled(config.state_dir) and missing_commands() else ""
    is_wanted = config.slurm_conf is None and (os.geteuid() != 0 or not config.host_role)
    if not (names := missing_commands() if is_wanted else []):
        return ""
    directory = Path(spool_dir, "bin").absolute()
    try:
        directory.mkdir(exist_ok=True)
        directory.chmod(0o755)
        for name in names:
            atomic_write.replace_file(directory / name, os.fsencode(client_script(name, _flags_for_jobs())), 0o755)
    except OSError as error:
        log.warning("cannot install srun and the other commands for jobs", path=str(directory), reason=str(error))
        return ""
    return str(directory)


def _flags_for_jobs() -> str:
    # -E keeps a job's PYTHONPATH from affecting the commands, unless FLURM itself may depend on such a variable.
    return "-PXutf8" if {"PYTHONPATH", "PYTHONHOME", "PYTHONUSERBASE"} & os.environ.keys() else "-EPXutf8"


def is_foreign_program(path: Path) -> bool:
    """Return whether `path` exists and was not installed by FLURM."""
    if not path.exists():
        return False
    try:
        with path.open("rb") as file:
            return b"flurm.cli." not in file.read(4096)
    except PermissionError, IsADirectoryError:
        return True


def missing_commands(directories: Sequence[str] = SYSTEM_DIRECTORIES) -> list[str]:
    """Return the client commands that Slurm or another package does not provide in these directories.

    If Slurm is installed, none is missing, although its packages may omit one such as scrontab.
    """

    def is_provided(name: str) -> bool:
        """Return whether one of the directories has a program of that name that is not a launcher."""
        paths = (Path(directory, name) for directory in directories)
        return any(os.access(path, os.X_OK) and is_foreign_program(path) for path in paths)

    from flurm.client.help import COMMAND_INFO  # Most node daemons never need the clients' code.

    missing = [name for name in COMMAND_INFO if not is_provided(name)]
    return missing if {"sbatch", "srun"} & set(missing) else []

"""`flurm install-links`: install launchers for FLURM under Slurm's program names.

pidof, pgrep, killall and init scripts identify a daemon by its process name, argv[0] and executable (`/proc/PID/exe`).
For a Python script, all three name the interpreter. Each daemon therefore gets a renamed copy of the interpreter:

    DIR/slurmctld                    a two-line shell script that execs the file below
    LIBEXEC/bin/slurmctld            a copy of the Python interpreter
    LIBEXEC/pyvenv.cfg, lib/...      files that point the copy to Python and FLURM

LIBEXEC is a minimal virtual environment. The daemons' children use the ordinary interpreter, so that `pidof slurmd`
finds the daemon and not its stepds.

With `--clients`, DIR instead gets small programs named `sbatch`, `squeue` and so on.
"""

import os
import site
import subprocess
import sys
import sysconfig
from pathlib import Path

import click

from flurm.app.launchers import client_program, is_foreign_program, shell_launcher
from flurm.cli.common import DIRECTORY
from flurm.cli.daemons.daemon import set_safe_umask
from flurm.cli.slurm_programs import CLIENT_COMMANDS, DAEMON_COMMANDS
from flurm.util import atomic_write

CHECK_TIMEOUT_S = 60.0
_PTH = "flurm-links.pth"


@click.command("install-links")
@click.option(
    "--libexec", type=DIRECTORY, help="Directory for the daemons' support files (default: DIR/../libexec/flurm)."
)
@click.option("--force", is_flag=True, help="Overwrite existing programs that FLURM did not install, such as Slurm's.")
@click.option("--slurmdbd", is_flag=True, help="Also install slurmdbd. Run `flurm import --accounting` first.")
@click.option(
    "--clients", is_flag=True, help="Install sbatch, squeue and the other client commands instead of the daemons."
)
@click.argument("directory", metavar="DIR", type=DIRECTORY)
def command(libexec: Path | None, force: bool, slurmdbd: bool, clients: bool, directory: Path) -> None:
    """Install programs named slurmctld and slurmd that run FLURM.

    Existing service units and scripts can then start and find the daemons under Slurm's names. Repeat the command after
    you upgrade Python or FLURM.

    \b
    Examples:
      flurm install-links /usr/local/sbin
      flurm install-links --clients /usr/local/bin
    """
    if clients and (slurmdbd or libexec):
        raise click.UsageError("--slurmdbd and --libexec apply to the daemons and cannot be combined with --clients")
    set_safe_umask()
    directory = directory.absolute()
    libexec = (libexec or directory.parent / "libexec" / "flurm").absolute()
    daemons = {name: module for name, module in DAEMON_COMMANDS.items() if slurmdbd or name != "slurmdbd"}
    for name in CLIENT_COMMANDS if clients else daemons:
        if not force and is_foreign_program(directory / name):
            raise click.ClickException(
                f"{directory / name} was not installed by FLURM; choose a different DIR, or use --force to replace it"
            )
    try:
        if clients:
            _write_client_scripts(directory)
            return
        _check_libexec(libexec, directory, force)
        _create_venv(libexec)
        for name, module in daemons.items():
            program = _copy_interpreter(libexec, name)
            _write_file(directory / name, shell_launcher(program, module))
            click.echo(f"{directory / name}")
    except OSError as error:
        raise click.ClickException(f"cannot write {error.filename or directory}: {error.strerror}") from error
    _verify_interpreters(libexec, daemons)


def _check_libexec(libexec: Path, directory: Path, force: bool) -> None:
    """Reject a `libexec` that overlaps `directory` or, without `force`, is another virtual environment."""
    if (libexec / "bin").resolve() == directory.resolve():
        raise click.ClickException(
            f"{directory} is also the bin directory of --libexec, so the programs would start themselves; choose a "
            "different --libexec"
        )
    if not force and (libexec / "pyvenv.cfg").exists() and not any(libexec.glob(f"lib*/*/site-packages/{_PTH}")):
        raise click.ClickException(
            f"{libexec} is a Python environment that FLURM did not create; choose a different --libexec"
        )


def _write_client_scripts(directory: Path) -> None:
    """Write launchers named sbatch, squeue and so on to `directory`, and print their paths."""
    flags = "-EPXutf8" if _is_importable_without_env() else "-PXutf8"
    for name in CLIENT_COMMANDS:
        _write_file(directory / name, client_program(name, flags))
        click.echo(f"{directory / name}")


def _is_importable_without_env() -> bool:
    """Return whether this FLURM installation can be imported under `python -E`.

    That flag keeps a job's PYTHONPATH and PYTHONHOME from affecting the client commands.
    """
    argv = [sys.executable, "-E", "-P", "-c", f"import {__name__} as it, flurm.client.connection; print(it.__file__)"]
    result = subprocess.run(argv, capture_output=True, timeout=CHECK_TIMEOUT_S, check=False)
    return os.path.realpath(os.fsdecode(result.stdout.rstrip(b"\n"))) == os.path.realpath(__file__)


def _create_venv(libexec: Path) -> None:
    """Create a virtual environment with this process's base Python and site directories."""
    home = Path(os.path.realpath(getattr(sys, "_base_executable", sys.executable))).parent
    _write_file(libexec / "pyvenv.cfg", f"home = {home}\ninclude-system-site-packages = false\n", mode=0o644)
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(libexec)}))
    lines = [f"import sys; sys.executable = {sys.executable!r}"]
    lines += [f"import site; site.addsitedir({path!r})" for path in _site_directories()]
    _write_file(packages / _PTH, "\n".join(lines) + "\n", mode=0o644)


def _site_directories() -> list[str]:
    """Return this interpreter's existing site-packages directories, with the user's if enabled."""
    user = [site.getusersitepackages()] if site.ENABLE_USER_SITE else []
    return [path for path in dict.fromkeys([*site.getsitepackages(), *user]) if Path(path).is_dir()]


def _copy_interpreter(libexec: Path, name: str) -> Path:
    """Copy the interpreter to `libexec/bin/name` and return that path.

    The file is replaced atomically, so a running daemon keeps its old copy.
    """
    target = libexec / "bin" / name
    target.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    atomic_write.replace_file(target, Path(sys.executable).read_bytes(), 0o755)
    return target


def _write_file(path: Path, content: str | bytes, mode: int = 0o755) -> None:
    """Atomically write a file, executable by default, creating its parent directories."""
    path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    atomic_write.replace_file(path, os.fsencode(content), mode)


def _verify_interpreters(libexec: Path, daemons: dict[str, str]) -> None:
    """Raise ClickException if a copied interpreter cannot import FLURM.

    Some Python builds run only from their original location.
    """
    for name, module in daemons.items():
        argv = [str(libexec / "bin" / name), "-P", "-c", f"import {module}"]
        result = subprocess.run(argv, capture_output=True, text=True, timeout=CHECK_TIMEOUT_S, check=False)
        if result.returncode:
            reason = (result.stderr.strip().splitlines() or ["it printed no error message"])[-1]
            raise click.ClickException(f"{argv[0]}, a copy of {sys.executable}, does not run: {reason}")

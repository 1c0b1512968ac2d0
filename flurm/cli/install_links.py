"""`flurm install-links DIR`: programs named slurmctld and slurmd, for scripts that look for daemons by name.

pidof, pgrep, killall and init scripts know a daemon by its process name, by the first word of its command line and by
the file that it runs (`/proc/PID/exe`). A Python script has that of the interpreter in all three. So each daemon gets
an interpreter of its own name:

    DIR/slurmctld                    a shell script of two lines; it becomes the next one
    LIBEXEC/bin/slurmctld            the Python interpreter, copied
    LIBEXEC/pyvenv.cfg, lib/...      what tells that one where Python and FLURM are

LIBEXEC is a virtual environment in all but its size; whatever the daemons start in turn runs under the ordinary
interpreter again, so that `pidof slurmd` names the daemon and not its step managers.

With `--clients` DIR gets `sbatch`, `squeue` and the rest instead, for programs that call those: short scripts alone.
"""

from __future__ import annotations

import os
import shlex
import shutil
import site
import subprocess
import sys
import sysconfig
from pathlib import Path

import click

from flurm import drafts
from flurm.cli.common import DIRECTORY
from flurm.cli.daemons.daemon import keep_files_from_others
from flurm.cli.main import CLIENT_COMMANDS, DAEMON_COMMANDS

CHECK_TIMEOUT_S = 60.0
_FIRST_LINE_MOST = 127
"""Linux before 5.1 reads no more of a script's first line."""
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
    keep_files_from_others()
    directory = directory.absolute()
    libexec = (libexec or directory.parent / "libexec" / "flurm").absolute()
    daemons = {name: module for name, module in DAEMON_COMMANDS.items() if slurmdbd or name != "slurmdbd"}
    for name in CLIENT_COMMANDS if clients else daemons:
        if not force and _is_foreign(directory / name):
            raise click.ClickException(
                f"{directory / name} was not installed by FLURM; choose a different DIR, or use --force to replace it"
            )
    try:
        if clients:
            _write_clients(directory)
            return
        _check_libexec(libexec, directory, force)
        _make_environment(libexec)
        for name, module in daemons.items():
            program = _copy_interpreter(libexec, name)
            _write(directory / name, _launcher(program, module))
            click.echo(f"{directory / name}")
    except OSError as error:
        raise click.ClickException(f"cannot write {error.filename or directory}: {error.strerror}") from error
    _check(libexec, daemons)


def _check_libexec(libexec: Path, directory: Path, force: bool) -> None:
    if (libexec / "bin").resolve() == directory.resolve():
        raise click.ClickException(
            f"{directory} is also the bin directory of --libexec, so the programs would start themselves; choose a "
            "different --libexec"
        )
    if not force and (libexec / "pyvenv.cfg").exists() and not any(libexec.glob(f"lib*/*/site-packages/{_PTH}")):
        raise click.ClickException(
            f"{libexec} is a Python environment that FLURM did not create; choose a different --libexec"
        )


def _write_clients(directory: Path) -> None:
    flags = "-EPXutf8" if _is_found_without_variables() else "-PXutf8"
    for name in CLIENT_COMMANDS:
        _write(directory / name, _client(name, flags))
        click.echo(f"{directory / name}")


def _client(name: str, flags: str) -> str:
    """A Python script: a shell would change the variables that a job is given, and `pkill srun` would not find it.

    Where the interpreter's path does not fit a first line it takes a shell after all, and bash where there is one: dash
    drops exported functions, such as `module`. With -p bash hands them on, and reads no BASH_ENV.
    """
    first = f"#!{sys.executable} {flags}"
    if len(os.fsencode(first)) <= _FIRST_LINE_MOST and len(first.split()) == 2:
        return f'{first}\nimport sys\nfrom flurm.cli.main import main\nsys.argv.insert(1, "{name}")\nsys.exit(main())\n'
    bash = shutil.which("bash", path=os.defpath)
    return _launcher(Path(sys.executable), f"flurm.cli.main {name}", flags, f"{bash} -p" if bash else "/bin/sh")


def _is_found_without_variables() -> bool:
    """Whether this FLURM runs under -E, which keeps the PYTHONPATH and PYTHONHOME of a job from its commands."""
    argv = [sys.executable, "-E", "-P", "-c", f"import {__name__} as it, flurm.client.connection; print(it.__file__)"]
    done = subprocess.run(argv, capture_output=True, timeout=CHECK_TIMEOUT_S, check=False)
    return os.path.realpath(os.fsdecode(done.stdout.rstrip(b"\n"))) == os.path.realpath(__file__)


def _is_foreign(path: Path) -> bool:
    if not path.exists():
        return False
    with path.open("rb") as file:
        return b"flurm.cli." not in file.read(4096)


def _launcher(program: Path, module: str, flags: str = "-X utf8 -P", shell: str = "/bin/sh") -> str:
    return f'#!{shell}\nexec {shlex.quote(str(program))} {flags} -m {module} "$@"\n'


def _make_environment(libexec: Path) -> None:
    """An environment whose Python is the one below ours, and that finds what ours finds."""
    home = Path(os.path.realpath(getattr(sys, "_base_executable", sys.executable))).parent
    _write(libexec / "pyvenv.cfg", f"home = {home}\ninclude-system-site-packages = false\n", mode=0o644)
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(libexec)}))
    lines = [f"import sys; sys.executable = {sys.executable!r}"]
    lines += [f"import site; site.addsitedir({path!r})" for path in _site_directories()]
    _write(packages / _PTH, "\n".join(lines) + "\n", mode=0o644)


def _site_directories() -> list[str]:
    user = [site.getusersitepackages()] if site.ENABLE_USER_SITE else []
    return [path for path in dict.fromkeys([*site.getsitepackages(), *user]) if Path(path).is_dir()]


def _copy_interpreter(libexec: Path, name: str) -> Path:
    """The base interpreter under another name, replaced as a whole: one that runs keeps its own."""
    target = libexec / "bin" / name
    target.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    drafts.put(target, Path(sys.executable).read_bytes(), 0o755)
    return target


def _write(path: Path, text: str, mode: int = 0o755) -> None:
    path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    drafts.put(path, os.fsencode(text), mode)


def _check(libexec: Path, daemons: dict[str, str]) -> None:
    """Have each copy import FLURM. Raises ClickException where it cannot: some Pythons run in their own place only."""
    for name, module in daemons.items():
        argv = [str(libexec / "bin" / name), "-P", "-c", f"import {module}"]
        done = subprocess.run(argv, capture_output=True, text=True, timeout=CHECK_TIMEOUT_S, check=False)
        if done.returncode:
            reason = (done.stderr.strip().splitlines() or ["it printed no error message"])[-1]
            raise click.ClickException(f"{argv[0]}, a copy of {sys.executable}, does not run: {reason}")

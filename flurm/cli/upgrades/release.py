"""`flurm release`: create a release from a directory of code, or compare two releases."""

import compileall
import sys
import tempfile
from pathlib import Path

import click

from flurm import nesting
from flurm.otp.code import CodeError
from flurm.otp.release import Relup, build_release, diff_modules, find_process_modules, format_relup, read_release
from flurm.otp.release_layout import convert_layout

DIRECTORY = click.Path(exists=True, file_okay=False, path_type=Path)


@click.group(name="release")
def command() -> None:
    """Prepare and compare code releases for `flurm upgrade`.

    \b
    Example:
      flurm release make --version 1.2.0 /opt/flurm/1.2.0
    """


@command.command("make")
@click.option("--version", "version", required=True, help="Version to record in the release manifest.")
@click.option("--name", default="flurm", show_default=True, help="Name to record in the release manifest.")
@click.option(
    "--package",
    "packages",
    multiple=True,
    help="Python package to include in the release. May be repeated (default: FLURM's packages).",
)
@click.argument("directory", type=DIRECTORY)
def make_release(version: str, name: str, packages: tuple[str, ...], directory: Path) -> None:
    """Turn a directory of FLURM code into a release.

    The command writes the manifest release.toml. DIRECTORY is a source checkout or the result of `pip install --target
    DIRECTORY`.

    \b
    Example:
      flurm release make --version 1.2.0 /opt/flurm/1.2.0
    """
    nested = nesting.is_nested(directory)
    if nested and "flurm" in packages:
        packages = tuple(package for package in packages if package not in nesting.SIBLING_PACKAGES)
    try:
        release = build_release(directory, name, version, packages or nesting.packages(nested))
    except CodeError as error:
        raise click.ClickException(str(error)) from error
    if not sys.dont_write_bytecode:  # The daemon may lack the permission, and compiling would prolong its restart.
        for package in release.packages:
            compileall.compile_dir(directory / package, quiet=2)
    click.echo(f"{directory / 'release.toml'}: {name} {version}, {len(release.modules)} modules")


@command.command("diff")
@click.argument("old", type=DIRECTORY)
@click.argument("new", type=DIRECTORY)
def diff(old: Path, new: Path) -> None:
    """Print the upgrade steps from release OLD to release NEW.

    To customize the steps, save the output as NEW/relup.toml and edit it. `flurm upgrade` then follows that file.

    \b
    Example:
      flurm release diff /opt/flurm/1.1.0 /opt/flurm/1.2.0
    """
    try:
        with tempfile.TemporaryDirectory() as temp_dir:
            before, after = convert_layout(read_release(old), nesting.is_nested(new), Path(temp_dir)), read_release(new)
    except CodeError as error:
        raise click.ClickException(str(error)) from error
    steps = diff_modules(before.modules, after.modules, find_process_modules(after))
    click.echo(format_relup(Relup(before.version, after.version, steps)), nl=False)

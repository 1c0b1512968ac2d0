"""`flurm release`: make a release of a directory of code, and compare two."""

from __future__ import annotations

import tempfile
from pathlib import Path

import click

from flurm import nesting
from flurm.otp.code import CodeError
from flurm.otp.release import Relup, difference, make, process_modules, read, relup_text
from flurm.otp.reshaping import reshaped

DIRECTORY = click.Path(exists=True, file_okay=False, path_type=Path)


@click.group(name="release")
def command() -> None:
    """Make and compare releases."""


@command.command("make")
@click.option("--version", "version", required=True, help="The release's version.")
@click.option("--name", default="flurm", show_default=True, help="The release's name.")
@click.option("--package", "packages", multiple=True, help="A package that belongs to it; default: FLURM's own.")
@click.argument("directory", type=DIRECTORY)
def make_release(version: str, name: str, packages: tuple[str, ...], directory: Path) -> None:
    """Write the manifest of the packages in DIRECTORY (a checkout, or `pip install --target DIRECTORY`)."""
    nested = nesting.is_nested(directory)
    if nested and "flurm" in packages:
        packages = tuple(each for each in packages if each not in nesting.BESIDE)
    try:
        release = make(directory, name, version, packages or nesting.packages(nested))
    except CodeError as error:
        raise click.ClickException(str(error)) from error
    click.echo(f"{directory / 'release.toml'}: {name} {version}, {len(release.modules)} modules")


@command.command("diff")
@click.argument("old", type=DIRECTORY)
@click.argument("new", type=DIRECTORY)
def diff(old: Path, new: Path) -> None:
    """Print the instructions that lead from release OLD to release NEW.

    Put them into NEW/relup.toml to change them: `flurm upgrade` then follows that file.
    """
    try:
        with tempfile.TemporaryDirectory() as place:
            before, after = reshaped(read(old), nesting.is_nested(new), Path(place)), read(new)
    except CodeError as error:
        raise click.ClickException(str(error)) from error
    steps = difference(before.modules, after.modules, process_modules(after))
    click.echo(relup_text(Relup(before.version, after.version, steps)), nl=False)

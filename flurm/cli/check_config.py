"""`flurm check-config FILE`: what is wrong with a slurm.conf, and what will differ under FLURM.

Every mistake is told at once, with file, line, key and the nearest right name, the files beside it included. Exit
status: 0 where nothing is wrong, else 1; the last line says what that costs. A FILE named slurmdbd.conf is checked for
flurmdbd. Without FILE it is $SLURM_CONF, else /etc/slurm/slurm.conf.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
from pathlib import Path

import click
from msgspec.structs import replace

from flurm.cli.site_programs import unrunnable
from flurm.cli.site_scripts import missing_for_scripts
from flurm.config.drop_in import is_controller_here, load_drop_in, slurm_conf_path
from flurm.config.errors import ConfigError
from flurm.config.from_slurm import interpret
from flurm.config.load import load
from flurm.config.machine import this_machine
from flurm.config.own_names import nodes_here
from flurm.config.reconfigure import check_texts
from flurm.config.records import Config
from flurm.config.slurmconf import Grammar, State, read, read_slurm_conf
from flurm.config.slurmconf.companions import COMPANIONS, GRES_CONF, OCI_CONF
from flurm.config.slurmconf.report import Finding, companions_of, findings, findings_in
from flurm.config.slurmdbd import SLURMDBD_CONF, WITHOUT_EFFECT, load_slurmdbd_conf
from flurm.node.cards.conf import faults_in
from flurm.node.companions import read_by_nodes

_NO_START = "the controller cannot start on this host until this is fixed"
_STARTS, _REFUSED = "FLURM can start with this file", "FLURM cannot start with this file"
_Verdict = tuple[list[ConfigError], list[str], list[Finding], str]
"""What is wrong, what is odd, what is not acted on, and what starts."""


@click.command("check-config")
@click.argument("file", type=click.Path(dir_okay=False), default=lambda: str(slurm_conf_path(None)))
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def command(file: str, as_json: bool) -> None:
    """Validate a slurm.conf and list the settings that behave differently under FLURM.

    Related files in the same directory, such as gres.conf, are checked too. Each error is reported with its file, line
    and key. The last line says whether FLURM can start. The exit status is 1 if there are errors.

    FILE defaults to $SLURM_CONF, then /etc/slurm/slurm.conf. A file named slurmdbd.conf is checked as the configuration
    of flurmdbd.

    \b
    Example:
      flurm check-config /etc/slurm/slurm.conf
    """
    if not file:
        raise click.UsageError("FILE is empty; specify the path of a slurm.conf")
    if file.endswith(".toml"):
        raise click.UsageError(
            f"this command checks a slurm.conf; to check a flurm.toml, run `flurm doctor --config {file}`"
        )
    if (path := Path(file)).name in {each.file for each in COMPANIONS}:
        raise click.UsageError(
            "this file is checked together with its slurm.conf: run `flurm check-config "
            f"{path.with_name('slurm.conf')}`"
        )
    if os.access(path, os.F_OK) and not path.is_file():
        raise click.UsageError(
            f"{file} is not a regular file; save it in the directory that holds the other Slurm configuration files"
        )
    check = _of_slurmdbd_conf if path.name == SLURMDBD_CONF.file else _of_slurm_conf
    errors, warnings, found, outcome = check(file)
    if as_json:
        click.echo(json.dumps(_as_json(errors, warnings, found), indent=2))
    else:
        _print(errors, warnings, found)
        click.echo(f"{file}: {outcome}{'; fix the errors above' if errors else ''}.")
    sys.exit(1 if errors else 0)


def _of_slurmdbd_conf(file: str) -> _Verdict:
    found = findings_in(read(file, SLURMDBD_CONF), SLURMDBD_CONF)
    try:
        warnings = load_slurmdbd_conf(file).config.warnings
    except ConfigError as error:
        return list(error.all), [], [each for each in found if each.key != error.key], _REFUSED
    return [], [each for each in warnings if not each.endswith(WITHOUT_EFFECT)], found, _STARTS


def _of_slurm_conf(file: str) -> _Verdict:
    conf = read_slurm_conf(file)
    warnings: list[str] = []
    errors: list[ConfigError] = []
    companions = companions_of(file)
    try:
        site = interpret(conf, this_machine(), warnings)
        config = replace(Config(**site.settings), nodes=site.nodes, partitions=site.partitions, slurm_conf=file)
        check_texts(config)
        warnings += _said_at_start(file)
        outcome = _outcome(config, [each for each, beside in companions.items() if beside.faults], warnings)
    except ConfigError as error:
        errors += error.all
        outcome = _REFUSED
    for beside in companions.values():
        errors += [each for each in beside.faults if str(each) not in map(str, errors)]
        warnings += beside.warnings
        if beside.path.endswith(GRES_CONF.file):
            warnings += [f"{each}; flurmd cannot start with this error" for each in faults_in(beside)]
    warnings = [each for each in dict.fromkeys(warnings) if each not in map(str, errors)]
    return errors, warnings, findings(conf, companions), outcome


def _outcome(config: Config, faulty: list[Grammar], warnings: list[str]) -> str:
    """What starts where a controller has taken all that it reads, and these files beside slurm.conf have mistakes."""
    once = " once the configured scripts can be loaded" if any(each.endswith(_NO_START) for each in warnings) else ""
    of_nodes = [each for each in faulty if each in read_by_nodes(config)]
    if of_nodes == [OCI_CONF]:
        return f"{_STARTS}{once}, but will refuse to reconfigure or run containers"
    if of_nodes:
        return (
            f"the controller can start with this file{once}, but will refuse to reconfigure, and node daemons cannot "
            "start"
        )
    if faulty:
        return f"{_STARTS}{once}, and does not use {' or '.join(each.file for each in faulty)}"
    return f"{_STARTS}{once}"


def _said_at_start(file: str) -> list[str]:
    """What is odd in the whole, and shows only when each line is right. Raises ConfigError."""
    config = _as_at_start(Path(file).absolute())
    of_lines: list[str] = []  # told already, under the name that was typed
    interpret(read_slurm_conf(config.slurm_conf or file), this_machine(), of_lines)
    missing = [f"{each}; {_NO_START}" for each in missing_for_scripts(config)]
    is_controller, is_node = is_controller_here(config), bool(nodes_here(config.nodes, this_machine().hostname))
    if is_controller or is_node:
        missing += unrunnable(config, is_controller=is_controller, is_node=is_node)
    return [each for each in config.warnings if each not in of_lines] + missing


def _as_at_start(path: Path) -> Config:
    """The file by itself; where that will not do, with this machine's flurm.toml, which may mend it."""
    try:
        return load(None, overrides={"slurm_conf": str(path), "http_port": 0})
    except ConfigError:
        with contextlib.suppress(ConfigError):
            return load_drop_in(path, "SlurmctldDebug")
        raise


def _as_json(errors: list[ConfigError], warnings: list[str], found: list) -> dict[str, object]:
    return {
        "errors": [
            {"file": each.file, "line": each.line, "key": each.key, "value": each.value, "expected": each.expected,
             "suggestion": each.suggestion}
            for each in errors
        ],
        "warnings": warnings,
        "differs": [str(each) for each in found if each.state is State.DIFFERS],
        "accepted": [str(each) for each in found if each.state is State.ACCEPTED],
    }  # fmt: skip


def _print(errors: list[ConfigError], warnings: list[str], found: list) -> None:
    sections = (
        ("Errors", errors),
        ("Warnings", warnings),
        ("Settings that behave differently under FLURM", [each for each in found if each.state is State.DIFFERS]),
        ("Settings that have no effect under FLURM", [each for each in found if each.state is State.ACCEPTED]),
    )
    for title, rows in sections:
        if rows:
            click.echo(f"{title} ({len(rows)}):")
            for each in rows:
                click.echo(f"  {each}")

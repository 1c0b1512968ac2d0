"""`flurm check-config`: validate a slurm.conf and list the settings that differ under FLURM.

All errors in the file and its companion files are reported together, with file, line, key and the closest valid name.
The exit status is 1 if there are errors, and the last line of output states their consequence.
"""

import contextlib
import json
import os
import sys
from pathlib import Path

import click
from msgspec.structs import replace

from flurm.cli.setup.plugin_script_checks import find_script_problems, find_script_warnings
from flurm.cli.setup.program_checks import find_unrunnable_programs
from flurm.config.drop_in import is_controller_host, load_drop_in, slurm_conf_path
from flurm.config.errors import ConfigError
from flurm.config.from_slurm import build_site_config
from flurm.config.hostnames import find_local_nodes
from flurm.config.load import load
from flurm.config.machine import detect_machine
from flurm.config.reconfigure import check_utf8
from flurm.config.records import Config
from flurm.config.slurmconf import Grammar, Support, parse_file, read_slurm_conf
from flurm.config.slurmconf.companions import COMPANIONS, GRES_CONF, OCI_CONF
from flurm.config.slurmconf.compatibility import (
    Finding,
    check_compatibility,
    check_file_compatibility,
    read_companion_files,
)
from flurm.config.slurmdbd import SLURMDBD_CONF, UNSUPPORTED_NOTE, load_slurmdbd_conf
from flurm.node.config_check import node_config_grammars
from flurm.node.gres.conf import gres_conf_errors, gres_conf_warnings

_BLOCKS_START = "the controller cannot start on this host until this is fixed"
_CAN_START, _CANNOT_START = "FLURM can start with this file", "FLURM cannot start with this file"
_CheckResult = tuple[list[ConfigError], list[str], list[Finding], str]
"""Errors, warnings, settings that differ or have no effect, and a summary of which daemons can start."""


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
    if (path := Path(file)).name in {companion.file for companion in COMPANIONS}:
        raise click.UsageError(
            "this file is checked together with its slurm.conf: run `flurm check-config "
            f"{path.with_name('slurm.conf')}`"
        )
    if os.access(path, os.F_OK) and not path.is_file():
        raise click.UsageError(
            f"{file} is not a regular file; save it in the directory that holds the other Slurm configuration files"
        )
    check = _check_slurmdbd_conf if path.name == SLURMDBD_CONF.file else _check_slurm_conf
    errors, warnings, differences, outcome = check(file)
    if as_json:
        click.echo(json.dumps(_json_report(errors, warnings, differences), indent=2))
    else:
        _print_report(errors, warnings, differences)
        click.echo(f"{file}: {outcome}{'; fix the errors above' if errors else ''}.")
    sys.exit(1 if errors else 0)


def _check_slurmdbd_conf(file: str) -> _CheckResult:
    """Validate a slurmdbd.conf.

    Return the errors, the warnings, the settings that differ or have no effect under FLURM, and a sentence on whether
    FLURM can start.
    """
    differences = check_file_compatibility(parse_file(file, SLURMDBD_CONF), SLURMDBD_CONF)
    try:
        warnings = load_slurmdbd_conf(file).config.warnings
    except ConfigError as error:
        return list(error.all), [], [item for item in differences if item.key != error.key], _CANNOT_START
    return [], [item for item in warnings if not item.endswith(UNSUPPORTED_NOTE)], differences, _CAN_START


def _check_slurm_conf(file: str) -> _CheckResult:
    """Validate a slurm.conf and the files beside it, such as gres.conf.

    Return the errors, the warnings, the settings that differ or have no effect under FLURM, and a sentence on which
    daemons can start.
    """
    conf = read_slurm_conf(file)
    warnings: list[str] = []
    errors: list[ConfigError] = []
    companions = read_companion_files(file)
    try:
        site = build_site_config(conf, detect_machine(), warnings)
        config = replace(Config(**site.settings), nodes=site.nodes, partitions=site.partitions, slurm_conf=file)
        check_utf8(config)
        warnings += _startup_warnings(file)
        outcome = _describe_outcome(
            config, [item for item, companion in companions.items() if companion.errors], warnings
        )
    except ConfigError as error:
        errors += error.all
        outcome = _CANNOT_START
    for companion in companions.values():
        errors += [item for item in companion.errors if str(item) not in map(str, errors)]
        warnings += companion.warnings
        if companion.path.endswith(GRES_CONF.file):
            warnings += [f"{item}; flurmd cannot start with this error" for item in gres_conf_errors(companion)]
            warnings += map(str, gres_conf_warnings(companion))
    warnings = [item for item in dict.fromkeys(warnings) if item not in map(str, errors)]
    return errors, warnings, check_compatibility(conf, companions), outcome


def _describe_outcome(config: Config, faulty: list[Grammar], warnings: list[str]) -> str:
    """Describe which daemons can start, given that the controller accepts the configuration.

    `faulty` lists the companion files of slurm.conf that have errors.
    """
    condition = (
        " once the configured scripts can be loaded" if any(entry.endswith(_BLOCKS_START) for entry in warnings) else ""
    )
    node_files = [entry for entry in faulty if entry in node_config_grammars(config)]
    if node_files == [OCI_CONF]:
        return f"{_CAN_START}{condition}, but will refuse to reconfigure or run containers"
    if node_files:
        return (
            f"the controller can start with this file{condition}, but will refuse to reconfigure, and node "
            "daemons cannot "
            "start"
        )
    if faulty:
        return f"{_CAN_START}{condition}, and does not use {' or '.join(entry.file for entry in faulty)}"
    return f"{_CAN_START}{condition}"


def _startup_warnings(file: str) -> list[str]:
    """Return the warnings that appear only when the whole configuration is loaded.

    Raises ConfigError.
    """
    config = _load_as_at_startup(Path(file).absolute())
    line_warnings: list[str] = []  # Already reported, under the path that the user typed.
    build_site_config(read_slurm_conf(config.slurm_conf or file), detect_machine(), line_warnings)
    missing = [f"{warning}; {_BLOCKS_START}" for warning in find_script_problems(config)]
    missing += find_script_warnings(config)
    is_controller, is_node = is_controller_host(config), bool(find_local_nodes(config.nodes, detect_machine().hostname))
    if is_controller or is_node:
        missing += find_unrunnable_programs(config, is_controller=is_controller, is_node=is_node)
    return [warning for warning in config.warnings if warning not in line_warnings] + missing


def _load_as_at_startup(path: Path) -> Config:
    """Load a slurm.conf alone or, if that fails, with the overrides in this host's flurm.toml."""
    try:
        return load(None, overrides={"slurm_conf": str(path), "http_port": 0})
    except ConfigError:
        with contextlib.suppress(ConfigError):
            return load_drop_in(path, "SlurmctldDebug")
        raise


def _json_report(errors: list[ConfigError], warnings: list[str], differences: list[Finding]) -> dict[str, object]:
    """Build the object that `flurm check-config --json` prints."""
    return {
        "errors": [
            {
                "file": item.file,
                "line": item.line,
                "key": item.key,
                "value": item.value,
                "expected": item.expected,
                "suggestion": item.suggestion,
            }
            for item in errors
        ],
        "warnings": warnings,
        "differs": [str(item) for item in differences if item.state is Support.DIFFERS],
        "accepted": [str(item) for item in differences if item.state is Support.NO_EFFECT],
    }


def _print_report(errors: list[ConfigError], warnings: list[str], differences: list[Finding]) -> None:
    """Print the errors, warnings and differences from Slurm that `flurm check-config` found."""
    sections = (
        ("Errors", errors),
        ("Warnings", warnings),
        (
            "Settings that behave differently under FLURM",
            [item for item in differences if item.state is Support.DIFFERS],
        ),
        ("Settings that have no effect under FLURM", [item for item in differences if item.state is Support.NO_EFFECT]),
    )
    for title, rows in sections:
        if rows:
            click.echo(f"{title} ({len(rows)}):")
            for item in rows:
                click.echo(f"  {item}")

"""`flurm doctor`: whether FLURM can run here and reach its cluster, and what to do where it cannot.

Each area has a file with one function, which is given the `Place` and yields findings. None of them changes anything.
"""

from __future__ import annotations

import json
import shutil
import textwrap
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import click

from flurm.bridge.users import uid_of
from flurm.cli.common import config_error_text
from flurm.cli.doctor import accounting, cgroups, clocks, cluster, keys, machine, names, ports
from flurm.cli.doctor.findings import Finding, Level, failure, ok, warning
from flurm.cli.doctor.place import Place
from flurm.cli.main import config_option
from flurm.cli.site_programs import unrunnable
from flurm.cli.site_scripts import missing_for_scripts
from flurm.config import ConfigError
from flurm.config.drop_in import is_controller_here
from flurm.config.nearby import is_started, names_its_cluster, others_slurm_conf
from flurm.config.own_names import nodes_here
from flurm.config.show_cgroup import slips_beside
from flurm.config.slurmdbd import hosts_in
from flurm.os_errors import told

AREAS: dict[str, Callable[[Place], Iterator[Finding]]] = {
    "machine": machine.check,
    "cgroups": cgroups.check,
    "names": names.check,
    "ports": ports.check,
    "keys": keys.check,
    "clocks": clocks.check,
    "cluster": cluster.check,
}
_OF_ANY_HOST = ("names", "clocks", "cluster")
"""The areas that are not about a controller or a node here."""
_COLOURS = {Level.OK: "green", Level.NOTE: "cyan", Level.WARNING: "yellow", Level.FAILURE: "red"}
_MARGIN = " " * 17


@click.command(name="doctor")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(config_path: Path | None, as_json: bool) -> int:
    """Check this host for problems and suggest fixes.

    The checks cover the configuration, directories, cgroups, name resolution, ports, keys, clocks and the connection to
    the cluster. They change nothing and need no running controller.

    A failure prevents FLURM from working and sets the exit status to 1. A warning means that FLURM works with
    limitations. A note is informational.

    \b
    Example:
      flurm doctor
    """
    found = []
    for area, finding in _findings(config_path):
        if (row := {"area": area, **finding._asdict()}) in found:  # of two daemons
            continue
        found.append(row)
        if not as_json:
            _show(area, finding)
    failures, warnings = (sum(each["level"] is level for each in found) for level in (Level.FAILURE, Level.WARNING))
    if as_json:
        click.echo(json.dumps({"ok": not failures, "findings": found}, indent=2))
    elif failures or warnings:
        click.echo(f"\n{failures} failure{'s' * (failures != 1)}, {warnings} warning{'s' * (warnings != 1)}.")
    else:
        click.echo("\nNo problems found.")
    return 1 if failures else 0


def _findings(config_path: Path | None) -> Iterator[tuple[str, Finding]]:
    try:
        place = Place(config_path)
    except ConfigError as error:
        yield (
            "config",
            failure(
                config_error_text(error, config_path), "fix the configuration first; all other checks depend on it"
            ),
        )
        return
    if config_path is None and (path := accounting.file_here(is_node_alone=place.is_node_alone)):
        yield from accounting.check(path)
        if hosts_in(path) and not _has_another_daemon(place):
            yield from _of_areas(place, _OF_ANY_HOST if place.meant.slurm_conf else ())
            return
    file = place.config.source or place.config.slurm_conf or others_slurm_conf(place.config)
    yield "config", ok(str(file or "no configuration file; using the defaults for a single machine"))
    yield from (("config", each) for each in _missing(place))
    yield from (("config", each) for each in _programs(place))
    slips = slips_beside(place.config.slurm_conf) if place.config.slurm_conf else []
    for each in place.config.warnings:
        if each in slips:
            yield (
                "config",
                failure(each, "fix this error; until then flurmd cannot start and reconfiguration is refused"),
            )
        else:
            yield "config", warning(each, "see docs/administration/configuration.md")
    yield from _of_areas(place, AREAS)


def _has_another_daemon(place: Place) -> bool:
    """Whether this host is to be a controller or a node as well."""
    config = place.config
    is_named = is_controller_here(config) or place.is_node_alone or names_its_cluster(config)
    return is_named or is_started(config.state_dir)


def _of_areas(place: Place, areas: Iterable[str]) -> Iterator[tuple[str, Finding]]:
    for area in areas:
        try:
            yield from ((area, finding) for finding in AREAS[area](place))
        except OSError as error:
            yield (
                area,
                warning(
                    f"some checks could not run: {told(error)}", "run `flurm doctor` as the user that FLURM runs as"
                ),
            )


def _missing(place: Place) -> Iterator[Finding]:
    """What a site's slurm.conf names, and the daemon of this host cannot do without."""
    config = place.config
    is_controller = is_controller_here(config)
    if config.slurm_conf is None or not (is_controller or place.is_node_alone):
        return
    if place.status is None and not config.slurm_user.isdecimal() and uid_of(config.slurm_user) is None:
        yield failure(
            f"SlurmUser={config.slurm_user}: there is no such user on this host",
            "create the user with the same UID on all hosts",
        )
    for each in missing_for_scripts(config) if is_controller else ():
        yield failure(each, "fix this error; until then the controller cannot start on this host")


def _programs(place: Place) -> Iterator[Finding]:
    """The site's programs that this host is to run, and could not."""
    config = place.config
    is_controller = not place.is_node_alone and (not config.controllers or config.own_address is not None)
    is_node = place.is_node_alone or config.embedded_node or bool(nodes_here(config.nodes, config.slurmd.node_name))
    for each in unrunnable(config, is_controller=is_controller, is_node=is_node):
        yield warning(each, "fix the program or the setting that names it; until then every call of the program fails")


def _show(area: str, finding: Finding) -> None:
    width = max(shutil.get_terminal_size((200, 24)).columns - len(_MARGIN), 40)
    paragraphs = [finding.text, *([f"-> {finding.advice}"] if finding.advice else [])]
    lines = (textwrap.wrap(each, width, break_long_words=False, break_on_hyphens=False) for each in paragraphs)
    level = click.style(f"{finding.level:8}", fg=_COLOURS[finding.level])
    click.echo(f"{level}{area:9}" + f"\n{_MARGIN}".join(line for each in lines for line in each))

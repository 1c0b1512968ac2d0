"""`flurm doctor`: check that FLURM can run on this host and reach its cluster, and suggest fixes.

Start with `AREAS`. Each area is a module whose `check` function takes a `DoctorContext` and yields findings. These
checks change nothing. `node_jobs` runs the jobs of `--cluster`.

The import rules of `flurm.cli` apply here too.
"""

import json
import shutil
import textwrap
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import click

from flurm.cli.cluster.doctor import (
    accounting,
    cgroups,
    clients,
    clocks,
    cluster,
    host_names,
    images,
    keys,
    machine,
    node_jobs,
    ports,
    role,
)
from flurm.cli.cluster.doctor.check_context import DoctorContext
from flurm.cli.cluster.doctor.findings import Finding, Level, failure, ok, warning
from flurm.cli.common import SECONDS, format_config_error
from flurm.cli.group import config_option
from flurm.cli.setup.plugin_script_checks import find_script_problems
from flurm.cli.setup.program_checks import find_unrunnable_programs
from flurm.config import ConfigError
from flurm.config.discovery import identifies_cluster, is_started, other_cluster_slurm_conf
from flurm.config.drop_in import is_controller_host
from flurm.config.hostnames import find_local_nodes
from flurm.config.local_host import HostRole, Setup
from flurm.config.show_cgroup import cgroup_conf_errors
from flurm.config.slurmdbd import read_dbd_hosts
from flurm.slurm.name_service import uid_of
from flurm.util.os_errors import format_os_error
from flurm.util.terminal_text import pluralize
from protocol.hostlist import HostlistError, expand

AREAS: dict[str, Callable[[DoctorContext], Iterator[Finding]]] = {
    "role": role.check,
    "machine": machine.check,
    "cgroups": cgroups.check,
    "images": images.check,
    "names": host_names.check,
    "ports": ports.check,
    "keys": keys.check,
    "clocks": clocks.check,
    "cluster": cluster.check,
    "clients": clients.check,
}
_COMMON_AREAS = ("names", "clocks", "cluster", "clients")
"""The areas that also apply to a host that is neither a controller nor a node."""
_COLOURS = {Level.OK: "green", Level.NOTE: "cyan", Level.WARNING: "yellow", Level.FAILURE: "red"}
DEFAULT_TIMEOUT_S = 120
_MARGIN = " " * 17


@click.command(name="doctor")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option(
    "--cluster",
    "checks_nodes",
    is_flag=True,
    help="Also run small jobs on the idle nodes and free GPUs, and compare the nodes with this host.",
)
@click.option(
    "--nodes", metavar="HOSTLIST", help=f"Nodes to compare (default: all; at most {node_jobs.MAX_NODES} per run)."
)
@click.option(
    "--directory",
    "directories",
    type=click.Path(path_type=Path, readable=False),
    multiple=True,
    help="Directory that should be shared. May be repeated (default: home and working directories).",
)
@click.option(
    "--timeout", "timeout_s", type=SECONDS, help=f"Time allowed for all the jobs (default: {DEFAULT_TIMEOUT_S})."
)
def command(
    config_path: Path | None,
    as_json: bool,
    checks_nodes: bool,
    nodes: str | None,
    directories: tuple[Path, ...],
    timeout_s: float | None,
) -> int:
    """Check this host for problems and suggest fixes.

    The checks depend on whether the host is a controller, a compute node or a login host. They cover the configuration,
    directories, cgroups, the container runtime, name resolution, ports, keys, clocks, the connection to the cluster and
    the release of Slurm's commands. They change nothing and need no running controller.

    With --cluster, the command also reports the nodes whose users, shared directories, clocks or versions differ from
    this host's. It checks that the tasks of two-node steps reach each other by node name, and that a job on each free
    GPU sees exactly that GPU through the CUDA driver. What is busy, drained or down is listed as not checked.

    A failure prevents FLURM from working and sets the exit status to 1. A warning means that FLURM works with
    limitations. A note is informational.

    \b
    Examples:
      flurm doctor
      flurm doctor --cluster --directory /data
    """
    if not checks_nodes and (nodes is not None or directories or timeout_s):
        raise click.UsageError("--nodes, --directory and --timeout need --cluster")
    options = node_jobs.ClusterOptions(config_path, _parse_nodes(nodes), directories, timeout_s or DEFAULT_TIMEOUT_S)
    rows = []
    for area, finding in _run_checks(config_path, options if checks_nodes else None):
        if (row := {"area": area, **finding._asdict()}) in rows:  # Two daemons can have the same finding.
            continue
        rows.append(row)
        if not as_json:
            _print_finding(area, finding)
    failures, warnings = (sum(entry["level"] is level for entry in rows) for level in (Level.FAILURE, Level.WARNING))
    if as_json:
        click.echo(json.dumps({"ok": not failures, "findings": rows}, indent=2))
    elif failures or warnings:
        click.echo(f"\n{pluralize(failures, 'failure')}, {pluralize(warnings, 'warning')}.")
    else:
        click.echo("\nNo problems found.")
    return 1 if failures else 0


def _parse_nodes(hostlist: str | None) -> list[str]:
    try:
        names = list(expand(hostlist))
    except HostlistError as error:
        raise click.BadParameter(str(error), param_hint="--nodes") from error
    if hostlist is not None and not names:
        raise click.BadParameter("expected at least one node", param_hint="--nodes")
    return names


def _run_checks(config_path: Path | None, options: node_jobs.ClusterOptions | None) -> Iterator[tuple[str, Finding]]:
    """Run all `flurm doctor` checks that apply to this host, and yield (area, finding).

    An area is a group of checks, such as "config" or "ports".
    """
    try:
        context = DoctorContext(config_path)
    except ConfigError as error:
        yield (
            "config",
            failure(
                format_config_error(error, config_path), "fix the configuration first; all other checks depend on it"
            ),
        )
        return
    yield from _check_host(context, config_path)
    if options is not None:
        yield from node_jobs.check(context, options)


def _check_host(context: DoctorContext, config_path: Path | None) -> Iterator[tuple[str, Finding]]:
    if config_path is None and (path := accounting.find_local_slurmdbd_conf(is_node_only=context.is_node_only)):
        yield from accounting.check(path)
        if read_dbd_hosts(path) and not _is_controller_or_node(context):
            yield from _check_areas(context, _COMMON_AREAS if context.client_config.slurm_conf else ())
            return
    file = context.config.source or context.config.slurm_conf or other_cluster_slurm_conf(context.config)
    fallback = "; using the defaults for a single machine" if context.is_controller else ""
    yield "config", ok(str(file or f"no configuration file{fallback}"))
    yield from (("config", problem) for problem in _check_prerequisites(context))
    yield from (("config", problem) for problem in _check_programs(context))
    companion_errors = cgroup_conf_errors(context.config.slurm_conf) if context.config.slurm_conf else []
    for problem in context.config.warnings:
        if problem in companion_errors:
            yield (
                "config",
                failure(problem, "fix this error; until then flurmd cannot start and reconfiguration is refused"),
            )
        else:
            yield "config", warning(problem, "see docs/administration/configuration.md")
    yield from _check_areas(context, _select_areas(context))


def _select_areas(context: DoctorContext) -> list[str]:
    """Return the areas that apply to this host's role and that this user can check."""
    if context.host.setup is Setup.OPTIONS:
        return ["role"]
    if not context.is_administrator:
        return ["role", *(["images"] if context.is_node_only else []), *_COMMON_AREAS]
    if context.host.role is HostRole.LOGIN:
        return ["role", *(["keys"] if identifies_cluster(context.config) else []), *_COMMON_AREAS]
    return list(AREAS)


def _is_controller_or_node(context: DoctorContext) -> bool:
    """Return whether this host is configured or running as a controller or a node."""
    config = context.config
    is_configured = is_controller_host(config) or context.is_node_only or identifies_cluster(config)
    return is_configured or is_started(config.state_dir)


def _check_areas(context: DoctorContext, areas: Iterable[str]) -> Iterator[tuple[str, Finding]]:
    """Run the named groups of `flurm doctor` checks, such as "ports", and yield (group, finding).

    An OSError is reported as a warning.
    """
    for area in areas:
        try:
            yield from ((area, finding) for finding in AREAS[area](context))
        except OSError as error:
            yield (
                area,
                warning(
                    f"some checks could not run: {format_os_error(error)}",
                    "run `flurm doctor` as the user that FLURM runs as",
                ),
            )


def _check_prerequisites(context: DoctorContext) -> Iterator[Finding]:
    """Yield failures for a missing SlurmUser or plugin script that this host's daemon needs."""
    config = context.config
    is_controller = is_controller_host(config)
    if config.slurm_conf is None or not (is_controller or context.is_node_only):
        return
    if context.status is None and not config.slurm_user.isdecimal() and uid_of(config.slurm_user) is None:
        yield failure(
            f"SlurmUser={config.slurm_user}: there is no such user on this host",
            "create the user with the same UID on all hosts",
        )
    for problem in find_script_problems(config) if is_controller else ():
        yield failure(problem, "fix this error; until then the controller cannot start on this host")


def _check_programs(context: DoctorContext) -> Iterator[Finding]:
    """Yield a warning for each configured program that this host should run but cannot."""
    config = context.config
    if not context.is_administrator or context.host.role is HostRole.LOGIN:
        return
    is_node = (
        context.is_node_only or config.embedded_node or bool(find_local_nodes(config.nodes, config.slurmd.node_name))
    )
    for problem in find_unrunnable_programs(config, is_controller=context.is_controller, is_node=is_node):
        yield warning(
            problem, "fix the program or the setting that names it; until then every call of the program fails"
        )


def _print_finding(area: str, finding: Finding) -> None:
    """Print a `flurm doctor` result with its severity, group of checks (`area`) and advice."""
    width = max(shutil.get_terminal_size((200, 24)).columns - len(_MARGIN), 40)
    paragraphs = [finding.text, *([f"-> {finding.advice}"] if finding.advice else [])]
    lines = (
        textwrap.wrap(paragraph, width, break_long_words=False, break_on_hyphens=False) for paragraph in paragraphs
    )
    level = click.style(f"{finding.level:8}", fg=_COLOURS[finding.level])
    click.echo(f"{level}{area:9}" + f"\n{_MARGIN}".join(line for paragraph in lines for line in paragraph))

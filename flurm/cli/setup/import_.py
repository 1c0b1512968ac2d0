"""`flurm import`: create FLURM's cluster state from a running slurmctld.

The exit status is 0 if the state was written (even with differences), 1 if nothing was written and 2 for a usage error.
"""

import contextlib
import json
import os
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import click
import msgspec
from click.core import ParameterSource

from flurm.bridge import configure
from flurm.cli.common import DIRECTORY, single_member_configuration
from flurm.cli.daemons.daemon import set_safe_umask
from flurm.cli.setup.plugin_script_checks import find_script_problems
from flurm.client.connection import current_user_signer
from flurm.client.errors import NotConfiguredError
from flurm.config import Config, ConfigError, tls_files
from flurm.config.drop_in import load_drop_in, slurm_conf_path
from flurm.config.load import SYSTEM_CONFIG_FILES
from flurm.config.reconfigure import check_utf8
from flurm.config.select_types import select_type_warning
from flurm.config.slurmconf import Support, read_slurm_conf
from flurm.config.slurmconf.compatibility import check_compatibility, read_companion_files
from flurm.core.records.cluster import Cluster
from flurm.migrate import spool
from flurm.migrate.convert import job_state_file
from flurm.migrate.convert.cluster import ImportResult, convert_cluster
from flurm.migrate.convert.snapshot import ImportNote, SlurmSnapshot, format_backlog_warning
from flurm.migrate.fetch import MigrationError, SlurmctldClient, fetch_accounting_ids
from flurm.slurm import name_service
from flurm.storage import bootstrap
from flurm.storage.errors import StorageError
from flurm.util.deferred_signals import defer_signals
from protocol.errors import ProtocolError
from protocol.versions import name as version_name

OPTIONS_NOT_IN_RPCS = (
    "--signal, --no-kill, --cpu-bind, --mem-bind, --acctg-freq, --wait-all-nodes, --distribution, --open-mode (unless "
    "set in the script), --overcommit (unless tasks outnumber CPUs), SPANK plugin options, and limit overrides by an "
    "operator"
)
"""Job options that are only in slurmctld's `job_state` file. If unknown, they are treated as unset."""
_FAILED_AFTER_SHUTDOWN = (
    "\nslurmctld was shut down, but nothing was imported. Start slurmctld again; it resumes from its own state."
)


@click.command("import")
@click.option("--from", "source", metavar="HOST[:PORT]", help="Address of the running slurmctld to import from.")
@click.option(
    "--accounting", metavar="URL", envvar="FLURM_IMPORT_ACCOUNTING", show_envvar=True,
    help="Import slurmdbd's database (`mariadb://USER:PASSWORD@HOST/NAME`) into flurmdbd's, instead of " "jobs.",
)  # fmt: skip
@click.option(
    "-f", "slurm_conf", metavar="FILE", help="Path of slurm.conf (default: $SLURM_CONF or /etc/slurm/slurm.conf)."
)
@click.option(
    "--state", "state_dir", type=DIRECTORY,
    help="State directory to create (default: StateSaveLocation/flurm).",
)  # fmt: skip
@click.option(
    "--spool", "spool_dir", type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="slurmctld's state directory, which holds the job environments (default: StateSaveLocation).",
)  # fmt: skip
@click.option(
    "--shutdown",
    is_flag=True,
    help="Shut down slurmctld as soon as its state has been read. Node daemons and jobs keep running.",
)
@click.option(
    "--force", is_flag=True, help="Replace existing FLURM state. It is moved to `replaced-TIME` in the state directory."
)
@click.option("--dry-run", is_flag=True, help="Report what would be imported without writing anything.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def command(
    source: str | None,
    accounting: str | None,
    slurm_conf: str | None,
    state_dir: Path | None,
    spool_dir: Path | None,
    shutdown: bool,
    force: bool,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Import jobs or accounting data from Slurm.

    With --from, the command reads the jobs, node states and runtime changes of a running slurmctld and writes a new
    FLURM state directory. With --accounting, it copies slurmdbd's database. Run it as root or SlurmUser.

    \b
    Examples:
      flurm import --from ctl1 --dry-run
      flurm import --from ctl1 --shutdown
    """
    if source and click.get_current_context().get_parameter_source("accounting") is ParameterSource.ENVIRONMENT:
        accounting = None  # The variable is left over from the accounting import.
    if accounting and not (source or state_dir or spool_dir or shutdown or force):
        from flurm.cli.setup import import_accounting

        import_accounting.run(accounting, slurm_conf, dry_run=dry_run, as_json=as_json)
        return
    if accounting or source is None:
        raise click.UsageError(
            "specify either --from or --accounting; --accounting can only be combined with -f, --dry-run and --json"
        )
    if shutdown and dry_run:
        raise click.UsageError("--dry-run cannot be combined with --shutdown")
    _import_jobs(
        source, slurm_conf, state_dir, spool_dir, shutdown=shutdown, force=force, dry_run=dry_run, as_json=as_json
    )


def _import_jobs(
    source: str,
    slurm_conf: str | None,
    state_dir: Path | None,
    spool_dir: Path | None,
    *,
    shutdown: bool,
    force: bool,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Copy the state of the slurmctld at `source` into a new state directory, and print a report."""
    with _as_click_errors():
        config = load_drop_in(slurm_conf_path(slurm_conf), "SlurmctldDebug")
        check_utf8(config)
        config_differences = _list_config_differences(str(slurm_conf_path(slurm_conf)))
        _check_user(config)
        directory = (state_dir or Path(config.state_dir)).absolute()
        if not dry_run:
            _check_can_start(config, directory, force=force)
        client = SlurmctldClient(_resolve_source(source, config), current_user_signer(config))
        slurm_state_dir = spool_dir or _find_slurm_state_dir(config)
        if (unreported := client.wait_for_dbd_queue()) and shutdown:
            raise MigrationError(
                f"{format_backlog_warning(unreported)}. To import without these accounting records, omit --shutdown"
            )
        ids = fetch_accounting_ids(config, client.signer)
        responses = msgspec.structs.replace(client.fetch_snapshot(slurm_state_dir), dbd_queue_size=unreported, **ids)
        _check_cluster(responses, config, source)
    # Defer interrupts: after the shutdown the site has no controller, and the import cannot be retried.
    with defer_signals() if shutdown else contextlib.nullcontext():
        with _as_click_errors():
            if shutdown:
                client.shut_down()
        with _as_click_errors(_FAILED_AFTER_SHUTDOWN if shutdown else ""):
            if slurm_state_dir is not None:
                responses = msgspec.structs.replace(
                    responses, saved=job_state_file.parse_job_state_file(spool.read_job_state(slurm_state_dir))
                )
            imported = _convert_state(responses, config)
            if not dry_run:
                set_safe_umask()
                bootstrap.bootstrap_state_dir(
                    directory, imported.cluster, imported.blobs, force, single_member_configuration(config)
                )
        print_report = _print_json_report if as_json else _print_report
        print_report(client.endpoint, responses, imported, config_differences, None if dry_run else directory)
        if not as_json:
            click.echo(_format_next_steps(dry_run, shutdown, directory, len(config.controllers)))
        _warn_if_not_configured(directory, config)


def _check_can_start(config: Config, directory: Path, *, force: bool) -> None:
    """Check that FLURM's controller could start from `directory`, while slurmctld is still running."""
    tls_files(config)  # Raises if a certificate is missing.
    if missing := list(find_script_problems(config)):
        raise MigrationError("\n".join(["FLURM's controller would not start:", *missing]))
    bootstrap.check_can_bootstrap(directory, force)


def _warn_if_not_configured(directory: Path, config: Config) -> None:
    """Warn if the controller would not read its state from `directory`."""
    if directory.resolve() != Path(config.state_dir).resolve():
        click.echo(
            f"Warning: FLURM's slurmctld reads its state from {config.state_dir} and kills running jobs that are "
            f'not recorded there. Before starting it, set state_dir = "{directory}" in the [flurm] table of '
            f"{config.source or SYSTEM_CONFIG_FILES[0]}.",
            err=True,
        )


@contextlib.contextmanager
def _as_click_errors(suffix: str = "") -> Iterator[None]:
    """Convert errors of `flurm import` to ClickException, appending `suffix` to the message."""
    try:
        yield
    except ConfigError as error:
        raise click.ClickException("\n".join(str(problem) for problem in error.all) + suffix) from error
    except (MigrationError, NotConfiguredError, ProtocolError, StorageError) as error:
        raise click.ClickException(f"{error}{suffix}") from error


def _check_user(config: Config) -> None:
    """Require root or SlurmUser, because slurmctld hides job scripts and other data from other users."""
    slurm_uid = name_service.uid_of(config.slurm_user)
    if os.geteuid() not in (0, slurm_uid):
        raise MigrationError(
            f"only root and SlurmUser ({config.slurm_user}) can read slurmctld's full state: run the import as one of "
            "them"
        )


def _resolve_source(source: str, config: Config) -> tuple[str, int]:
    """Parse --from into (host, port), resolving a controller name through slurm.conf."""
    host, _, port = source.rpartition(":") if ":" in source and not source.endswith("]") else (source, "", "")
    if port and not (port.isdecimal() and 0 < int(port) < 1 << 16):
        raise click.UsageError(f"--from {source}: expected HOST or HOST:PORT, with a port from 1 to 65535")
    host = next((controller.host for controller in config.controllers if controller.name == host), host.strip("[]"))
    return host, int(port) if port else config.slurmctld_port


def _find_slurm_state_dir(config: Config) -> Path | None:
    """Return StateSaveLocation if it holds slurmctld's state, or else None."""
    path = Path(config.state_save_location or "/var/spool")
    return path if spool.is_slurm_state_directory(path) else None


def _check_cluster(responses: SlurmSnapshot, config: Config, source: str) -> None:
    """Raise MigrationError if the slurmctld being imported does not match slurm.conf.

    That is so if the cluster names differ, or if the running slurmd daemons would disagree with FLURM about SelectType.
    """
    if responses.cluster_name != config.cluster_name:
        raise MigrationError(
            f"{source} controls cluster {responses.cluster_name}, but slurm.conf describes cluster "
            f"{config.cluster_name}"
        )
    if select_type_warning(config, responses.version):
        raise MigrationError(
            f"{config.slurm_conf} has no SelectType, and FLURM's default differs from Slurm 22.05's, so the existing "
            "slurmd daemons could not run jobs: add SelectType=select/linear. They already use that value and need no "
            "restart"
        )


def _list_config_differences(slurm_conf: str) -> tuple[str, ...]:
    """List the settings that behave differently under FLURM, as `flurm check-config` does."""
    results = check_compatibility(read_slurm_conf(slurm_conf), read_companion_files(slurm_conf))
    return tuple(str(finding) for finding in results if finding.state is Support.DIFFERS)


def _convert_state(responses: SlurmSnapshot, config: Config) -> ImportResult:
    """Convert slurmctld's responses to FLURM's cluster state."""
    # Configure exactly as the controller will at startup, so that it keeps administrators' runtime changes.
    configure_command = configure.build_configure_command(config, now_s=int(time.time()), keep_changes=True)
    set_features = {name: node_set.feature for name, node_set in config.node_sets.items()}
    return convert_cluster(responses, configure_command, name_service.user_name, set_features)


def _count_jobs_by_state(cluster: Cluster) -> dict[str, int]:
    counts = Counter(job.state.name.lower() for job in cluster.jobs.values())
    return dict(sorted(counts.items()))


def _print_report(
    address: str, responses: SlurmSnapshot, imported: ImportResult, config_differences: tuple[str, ...], _: Path | None
) -> None:
    """Print what `flurm import` took from the slurmctld at `address`, and what it changed or skipped."""
    cluster = imported.cluster
    counts = ", ".join(f"{count} {state}" for state, count in _count_jobs_by_state(cluster).items()) or "none"
    click.echo(f"source       {address}: slurmctld {responses.release}, protocol {version_name(responses.version)}")
    click.echo(
        f"cluster      {responses.cluster_name}, {len(cluster.nodes)} nodes, {len(cluster.partitions)} partitions"
    )
    click.echo(f"jobs         {len(cluster.jobs)}: {counts}")
    click.echo(f"next job id  {cluster.next_job_id}")
    _print_section("Runtime changes that are imported", imported.runtime_changes)
    _print_section("Imported with differences", imported.differences)
    _print_section("Not imported", imported.skipped)
    _print_section("Settings that behave differently under FLURM", config_differences)
    if imported.partial_job_count:
        click.echo(
            f"\nFor {imported.partial_job_count} jobs, these options could not be read and are treated as unset: "
            f"{OPTIONS_NOT_IN_RPCS}."
        )


def _format_next_steps(dry_run: bool, shutdown: bool, directory: Path, controllers: int) -> str:
    """Return the instructions that end the report of `flurm import`.

    `shutdown` says whether slurmctld was shut down, `directory` is the new state directory, and `controllers` is the
    number of configured controllers.
    """
    if dry_run:
        return "Nothing was written."
    slurmctld_status = (
        "Slurm's slurmctld has been shut down"
        if shutdown
        else (
            "Slurm's slurmctld is still running, and its later changes are not imported: stop it (scontrol shutdown "
            "slurmctld)"
        )
    )
    message = f"Written to {directory}. {slurmctld_status}. Next, start FLURM's slurmctld with the same slurm.conf."
    if controllers < 2:
        return message
    return (
        f"{message} It starts as the only controller: start the others with `raft_bootstrap = false`, and "
        "add them with "
        "`flurm cluster add`."
    )


def _print_section(title: str, rows: tuple[str, ...] | tuple[ImportNote, ...]) -> None:
    """Print a title and its indented rows, or nothing if there are no rows."""
    if rows:
        click.echo(f"\n{title}:")
        for row in rows:
            click.echo(f"  {row}")


def _print_json_report(
    address: str,
    responses: SlurmSnapshot,
    imported: ImportResult,
    config_differences: tuple[str, ...],
    directory: Path | None,
) -> None:
    """Print the result of importing from the slurmctld at `address` as one JSON object.

    `directory` is the state directory that was written, or None for a dry run.
    """
    report = {
        "from": address,
        "release": responses.release,
        "cluster": responses.cluster_name,
        "jobs": _count_jobs_by_state(imported.cluster),
        "nodes": len(imported.cluster.nodes),
        "partitions": len(imported.cluster.partitions),
        "next_job_id": imported.cluster.next_job_id,
        "taken_over": list(imported.runtime_changes),
        "differs": [note._asdict() for note in imported.differences],
        "left": [note._asdict() for note in imported.skipped],
        "configuration_differs": list(config_differences),
        "told_in_part": imported.partial_job_count,
        "state_dir": str(directory) if directory is not None else None,
    }
    click.echo(json.dumps(report, indent=2))

"""`flurm import`: begin a cluster with what a running slurmctld has.

Exit status: 0 the state is written, whatever had to be noted; 1 nothing is; 2 wrong usage.
"""

from __future__ import annotations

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

from flurm.bridge import configure, users
from flurm.bridge.importing import saved
from flurm.bridge.importing.answers import Answers, Note, backlog
from flurm.bridge.importing.cluster import Imported, cluster_of
from flurm.cli.common import DIRECTORY, alone
from flurm.cli.daemons.daemon import keep_files_from_others
from flurm.cli.site_scripts import missing_for_scripts
from flurm.client.connection import own_signer
from flurm.client.errors import NotSetUp
from flurm.config import Config, ConfigError, tls_files
from flurm.config.drop_in import load_drop_in, slurm_conf_path
from flurm.config.load import STANDARD_FILES
from flurm.config.reconfigure import check_texts
from flurm.config.select_types import doubt_about_slurmd
from flurm.config.slurmconf import State, read_slurm_conf
from flurm.config.slurmconf.report import companions_of, findings
from flurm.core.records.cluster import Cluster
from flurm.importing import spool
from flurm.importing.asking import Asking, CannotImport, of_the_accounts
from flurm.storage import founding
from flurm.storage.errors import StorageError
from flurm.uninterrupted import uninterrupted
from protocol.errors import ProtocolError
from protocol.versions import name as version_name

NEVER_TOLD = (
    "--signal, --no-kill, --cpu-bind, --mem-bind, --acctg-freq, --wait-all-nodes, --distribution, --open-mode (unless "
    "set in the script), --overcommit (unless tasks outnumber CPUs), SPANK plugin options, and limit overrides by an "
    "operator"
)
"""What no answer of slurmctld says of a job, only its file `job_state`; what is not known counts as not given."""
_ENDED_IN_VAIN = (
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
        accounting = None  # it is still there from the move of the accounts
    if accounting and not (source or state_dir or spool_dir or shutdown or force):
        from flurm.cli import import_accounting

        import_accounting.run(accounting, slurm_conf, dry_run=dry_run, as_json=as_json)
        return
    if accounting or source is None:
        raise click.UsageError(
            "specify either --from or --accounting; --accounting can only be combined with -f, --dry-run and --json"
        )
    if shutdown and dry_run:
        raise click.UsageError("--dry-run cannot be combined with --shutdown")
    with _in_words():
        config = load_drop_in(slurm_conf_path(slurm_conf), "SlurmctldDebug")
        check_texts(config)
        in_vain = _not_acted_on(str(slurm_conf_path(slurm_conf)))
        _check_user(config)
        directory = (state_dir or Path(config.state_dir)).absolute()
        if not dry_run:
            tls_files(config)  # a controller that could not start for want of certificates is not worth a shutdown
            if missing := list(missing_for_scripts(config)):
                raise CannotImport("\n".join(["FLURM's controller would not start:", *missing]))
            founding.check_free(directory, force)
        asking = Asking(_address(source, config), own_signer(config))
        kept_in = spool_dir or _own_spool(config)
        if (unreported := asking.unreported()) and shutdown:
            raise CannotImport(f"{backlog(unreported)}. To import without these accounting records, omit --shutdown")
        ids = of_the_accounts(config, asking.signer)
        answers = msgspec.structs.replace(asking.all(kept_in), unreported=unreported, **ids)
        _check_cluster(answers, config, source)
    # Once slurmctld has ended the site has no controller, and a second try nobody to ask.
    with uninterrupted() if shutdown else contextlib.nullcontext():
        with _in_words():
            if shutdown:
                asking.shut_down()
        with _in_words(_ENDED_IN_VAIN if shutdown else ""):
            if kept_in is not None:
                answers = msgspec.structs.replace(answers, saved=saved.read(spool.job_state(kept_in)))
            imported = _translated(answers, config)
            if not dry_run:
                keep_files_from_others()
                founding.found(directory, imported.cluster, imported.blobs, force, alone(config))
        show = _show_json if as_json else _show
        show(asking.where, answers, imported, in_vain, None if dry_run else directory)
        if not as_json:
            click.echo(_what_next(dry_run, shutdown, directory, len(config.controllers)))
        if directory.resolve() != Path(config.state_dir).resolve():
            click.echo(
                f"Warning: FLURM's slurmctld reads its state from {config.state_dir} and kills running jobs that are "
                f'not recorded there. Before starting it, set state_dir = "{directory}" in the [flurm] table of '
                f"{config.source or STANDARD_FILES[0]}.",
                err=True,
            )


@contextlib.contextmanager
def _in_words(then: str = "") -> Iterator[None]:
    try:
        yield
    except ConfigError as error:
        raise click.ClickException("\n".join(str(each) for each in error.all) + then) from error
    except (CannotImport, NotSetUp, ProtocolError, StorageError) as error:
        raise click.ClickException(f"{error}{then}") from error


def _check_user(config: Config) -> None:
    """Others are shown less, and are given no scripts."""
    slurm_uid = users.uid_of(config.slurm_user)
    if os.geteuid() not in (0, slurm_uid):
        raise CannotImport(
            f"only root and SlurmUser ({config.slurm_user}) can read slurmctld's full state: run the import as one of "
            "them"
        )


def _address(source: str, config: Config) -> tuple[str, int]:
    """Where to ask; a controller that slurm.conf names is where slurm.conf says."""
    host, _, port = source.rpartition(":") if ":" in source and not source.endswith("]") else (source, "", "")
    if port and not (port.isdecimal() and 0 < int(port) < 1 << 16):
        raise click.UsageError(f"--from {source}: expected HOST or HOST:PORT, with a port from 1 to 65535")
    host = next((each.host for each in config.controllers if each.name == host), host.strip("[]"))
    return host, int(port) if port else config.slurmctld_port


def _own_spool(config: Config) -> Path | None:
    """StateSaveLocation, where a slurmctld keeps its state there."""
    path = Path(config.state_save_location or "/var/spool")
    return path if spool.is_spool(path) else None


def _check_cluster(answers: Answers, config: Config, source: str) -> None:
    if answers.cluster_name != config.cluster_name:
        raise CannotImport(
            f"{source} controls cluster {answers.cluster_name}, but slurm.conf describes cluster {config.cluster_name}"
        )
    if doubt_about_slurmd(config, answers.version):
        raise CannotImport(
            f"{config.slurm_conf} has no SelectType, and FLURM's default differs from Slurm 22.05's, so the existing "
            "slurmd daemons could not run jobs: add SelectType=select/linear. They already use that value and need no "
            "restart"
        )


def _not_acted_on(slurm_conf: str) -> tuple[str, ...]:
    """What slurmctld goes by in the site's files and FLURM does not, in the words of `flurm check-config`."""
    found = findings(read_slurm_conf(slurm_conf), companions_of(slurm_conf))
    return tuple(str(each) for each in found if each.state is State.DIFFERS)


def _translated(answers: Answers, config: Config) -> Imported:
    # As the controller will find it when it starts, so that it keeps the changes of administrators.
    configured = configure.command(config, now_s=int(time.time()), keep_changes=True)
    set_features = {name: each.feature for name, each in config.node_sets.items()}
    return cluster_of(answers, configured, users.user_name, set_features)


def _counts(cluster: Cluster) -> dict[str, int]:
    found = Counter(job.state.name.lower() for job in cluster.jobs.values())
    return dict(sorted(found.items()))


def _show(where: str, answers: Answers, imported: Imported, in_vain: tuple[str, ...], _: Path | None) -> None:
    cluster = imported.cluster
    counts = ", ".join(f"{count} {state}" for state, count in _counts(cluster).items()) or "none"
    click.echo(f"source       {where}: slurmctld {answers.release}, protocol {version_name(answers.version)}")
    click.echo(f"cluster      {answers.cluster_name}, {len(cluster.nodes)} nodes, {len(cluster.partitions)} partitions")
    click.echo(f"jobs         {len(cluster.jobs)}: {counts}")
    click.echo(f"next job id  {cluster.next_job_id}")
    _section("Runtime changes that are imported", imported.taken)
    _section("Imported with differences", imported.differs)
    _section("Not imported", imported.left)
    _section("Settings that behave differently under FLURM", in_vain)
    if imported.told_in_part:
        click.echo(
            f"\nFor {imported.told_in_part} jobs, these options could not be read and are treated as unset: "
            f"{NEVER_TOLD}."
        )


def _what_next(dry_run: bool, shutdown: bool, directory: Path, controllers: int) -> str:
    if dry_run:
        return "Nothing was written."
    ended = (
        "Slurm's slurmctld has been shut down"
        if shutdown
        else (
            "Slurm's slurmctld is still running, and its later changes are not imported: stop it (scontrol shutdown "
            "slurmctld)"
        )
    )
    then = f"Written to {directory}. {ended}. Next, start FLURM's slurmctld with the same slurm.conf."
    if controllers < 2:
        return then
    return (
        f"{then} It starts as the only controller: start the others with `raft_bootstrap = false`, and add them with "
        "`flurm cluster add`."
    )


def _section(title: str, rows: tuple[str, ...] | tuple[Note, ...]) -> None:
    if rows:
        click.echo(f"\n{title}:")
        for row in rows:
            click.echo(f"  {row}")


def _show_json(
    where: str, answers: Answers, imported: Imported, in_vain: tuple[str, ...], directory: Path | None
) -> None:
    facts = {
        "from": where,
        "release": answers.release,
        "cluster": answers.cluster_name,
        "jobs": _counts(imported.cluster),
        "nodes": len(imported.cluster.nodes),
        "partitions": len(imported.cluster.partitions),
        "next_job_id": imported.cluster.next_job_id,
        "taken_over": list(imported.taken),
        "differs": [note._asdict() for note in imported.differs],
        "left": [note._asdict() for note in imported.left],
        "configuration_differs": list(in_vain),
        "told_in_part": imported.told_in_part,
        "state_dir": str(directory) if directory is not None else None,
    }
    click.echo(json.dumps(facts, indent=2))

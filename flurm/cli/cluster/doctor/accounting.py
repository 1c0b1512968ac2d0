"""Doctor checks of the accounting daemon's configuration, port, keys and database."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import psutil

from flurm.cli.cluster.doctor import keys, ports
from flurm.cli.cluster.doctor.findings import Finding, Level, failure, note, ok, warning
from flurm.cli.daemons.daemon import DaemonError, DaemonUser
from flurm.config import Config, ConfigError
from flurm.config.slurmdbd import includes_this_host, load_slurmdbd_conf, read_dbd_hosts, slurmdbd_conf_path


def find_local_slurmdbd_conf(*, is_node_only: bool) -> Path | None:
    """Return the path of slurmdbd.conf if it names this host or no host, or else None.

    The result is always None unless the user is root. On a compute-only node, the file must name the host explicitly;
    `localhost` is assumed to mean another host.
    """
    if os.geteuid() != 0 or not os.access(path := slurmdbd_conf_path(), os.R_OK):
        return None
    hosts = read_dbd_hosts(path)
    candidates = [host for host in hosts if not (is_node_only and host == "localhost")]
    return path if includes_this_host(candidates) or not (hosts or is_node_only) else None


def check(path: Path) -> Iterator[tuple[str, Finding]]:
    """Run the `flurm doctor` checks of the accounting daemon whose slurmdbd.conf is at `path`.

    Yield (group of checks, finding). While Slurm's slurmdbd is running, failures become notes, because the site may
    keep it.
    """
    is_slurm_running = _is_slurm_dbd_running()
    for area, finding in _run_checks(path):
        if is_slurm_running and finding.level is Level.FAILURE:
            yield (
                area,
                note(finding.text, f"this matters only if FLURM's slurmdbd will replace Slurm's: {finding.advice}"),
            )
        else:
            yield area, finding


def _is_slurm_dbd_running() -> bool:
    """Return whether Slurm's slurmdbd is running. FLURM's has the same name but does not load libslurm."""
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error, OSError):
            if process.name() == "slurmdbd" and b"/libslurm" in Path(f"/proc/{process.pid}/maps").read_bytes():
                return True
    return False


def _run_checks(path: Path) -> Iterator[tuple[str, Finding]]:
    """Check the slurmdbd.conf at `path` and its user, port, keys and database.

    Yield (group of checks, finding) for `flurm doctor`.
    """
    try:
        config = load_slurmdbd_conf(str(path)).config
    except ConfigError as error:
        make_finding = failure if read_dbd_hosts(path) else warning  # The file may not be in use on any host.
        yield from (
            ("config", make_finding(str(item), "fix this error; until then slurmdbd cannot start"))
            for item in error.all
        )
        return
    yield "config", ok(str(path))
    try:
        user = DaemonUser(config.slurm_user, "SlurmUser")
    except DaemonError as error:
        user = None
        yield "config", failure(*str(error).rsplit("; ", 1))
    yield from (("config", warning(item, "see docs/administration/accounting.md")) for item in config.warnings)
    yield "ports", ports.check_accounting_port(config)
    yield from (("keys", item) for item in keys.check_accounting_keys(config))
    if user is not None:
        yield "database", _check_database(config, user)


def _check_database(config: Config, user: DaemonUser) -> Finding:
    """Check, as `user`, that the database is reachable and is not waiting for an import."""
    from flurm.accounting.importing.source import NOT_IMPORTED, url_needs_import

    def require_imported() -> None:
        """Raise DaemonError if the database holds slurmdbd data that has not been imported yet."""
        if url_needs_import(config.accounting_url or ""):
            raise DaemonError(NOT_IMPORTED)

    try:
        user.run_in_child(require_imported)
    except DaemonError as error:
        if str(error) == NOT_IMPORTED:
            return failure(*NOT_IMPORTED.split(": ", 1))
        return warning(
            f"the accounting database cannot be used: {error}",
            "start the database server, or fix the Storage settings in slurmdbd.conf",
        )
    return ok("the accounting database does not prevent slurmdbd from starting")

"""The accounting daemon's host: what `slurmdbd` needs there, by slurmdbd.conf. Its findings are of several areas."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import psutil

from flurm.cli.daemons.daemon import DaemonError, User
from flurm.cli.doctor import keys, ports
from flurm.cli.doctor.findings import Finding, Level, failure, note, ok, warning
from flurm.config import Config, ConfigError
from flurm.config.slurmdbd import hosts_in, is_among, load_slurmdbd_conf, slurmdbd_conf_path


def file_here(*, is_node_alone: bool) -> Path | None:
    """For root, the slurmdbd.conf that names this host, or no host. On a node, `localhost` is taken for another's."""
    if os.geteuid() != 0 or not os.access(path := slurmdbd_conf_path(), os.R_OK):
        return None
    hosts = hosts_in(path)
    meant = [each for each in hosts if not (is_node_alone and each == "localhost")]
    return path if is_among(meant) or not (hosts or is_node_alone) else None


def check(path: Path) -> Iterator[tuple[str, Finding]]:
    """Findings about the daemon of that file, each with its area. Slurm's own slurmdbd may stay: while that runs, what
    would keep FLURM's from starting is no failure."""
    is_slurms = _slurms_own_runs()
    for area, found in _findings(path):
        if is_slurms and found.level is Level.FAILURE:
            yield area, note(found.text, f"this matters only if FLURM's slurmdbd will replace Slurm's: {found.advice}")
        else:
            yield area, found


def _slurms_own_runs() -> bool:
    """FLURM's has the same name, and none of Slurm's libraries."""
    for each in psutil.process_iter():
        with contextlib.suppress(psutil.Error, OSError):
            if each.name() == "slurmdbd" and b"/libslurm" in Path(f"/proc/{each.pid}/maps").read_bytes():
                return True
    return False


def _findings(path: Path) -> Iterator[tuple[str, Finding]]:
    try:
        config = load_slurmdbd_conf(str(path)).config
    except ConfigError as error:
        say = failure if hosts_in(path) else warning  # it may be meant for no host
        yield from (
            ("config", say(str(each), "fix this error; until then slurmdbd cannot start")) for each in error.all
        )
        return
    yield "config", ok(str(path))
    try:
        user = User(config.slurm_user, "SlurmUser")
    except DaemonError as error:
        user = None
        yield "config", failure(*str(error).rsplit("; ", 1))
    yield from (("config", warning(each, "see docs/administration/flurmdbd.md")) for each in config.warnings)
    yield "ports", ports.of_accounting(config)
    yield from (("keys", each) for each in keys.of_accounting(config))
    if user is not None:
        yield "database", _database(config, user)


def _database(config: Config, user: User) -> Finding:
    from flurm.accounting.importing.source import NOT_IMPORTED, is_waiting_at

    def look() -> None:
        if is_waiting_at(config.accounting_url or ""):
            raise DaemonError(NOT_IMPORTED)

    try:
        user.try_out(look)
    except DaemonError as error:
        if str(error) == NOT_IMPORTED:
            return failure(*NOT_IMPORTED.split(": ", 1))
        return warning(
            f"the accounting database cannot be used: {error}",
            "start the database server, or fix the Storage settings in slurmdbd.conf",
        )
    return ok("the accounting database does not prevent slurmdbd from starting")

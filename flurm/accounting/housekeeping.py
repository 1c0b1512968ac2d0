"""Requests about the keeper itself: its configuration, statistics, rollups and archives."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

from flurm.accounting.desk import Desk
from flurm.accounting.history import purge, rollup
from flurm.accounting.periods import HOUR_S
from flurm.accounting.registry.draft import words
from flurm.bridge.readable import as_given
from flurm.config.ages import KINDS, age_text
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.constants import INFINITE, NO_VAL, LogLevel
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import PURGE_BASE, PurgeFlag
from protocol.errno import Errno
from protocol.nested import Message
from protocol.versions import Version

__all__ = ["archive", "clear_statistics", "configuration", "load", "roll", "statistics"]

_DONE = "SUCCESS"


def configuration(request: wire.DbdGetConfig, desk: Desk) -> Message:
    """DBD_GET_CONFIG; where the database is, and its password, are nobody's business."""
    config, (host, port) = desk.keeper.config, desk.here
    ages = {kind: config.accounting_purge.get(kind, 0) for kind in KINDS}
    if desk.version >= Version.V26_05:
        shown = wire.DbdConf(config.accounting_archive_dir, dbd_addr=host, dbd_host=host, dbd_port=port, track_wckey=1)
        shown.debug_level, shown.syslog_debug, shown.max_time_range = LogLevel.INFO, LogLevel.NOT_SET, INFINITE
        for kind, age in ages.items():
            setattr(shown, f"purge_{kind}", age or NO_VAL)
        return Message(Dbd.DBD_GOT_CONFIG, shown)
    pairs = {
        "ArchiveDir": config.accounting_archive_dir or desk.keeper.books.directory / "archive",
        **{KINDS[kind][1]: "Yes" if age & PurgeFlag.ARCHIVE else "No" for kind, age in ages.items()},
        "AuthType": f"auth/{config.auth_type}",
        "DbdAddr": host,
        "DbdPort": port,
        "PrivateData": ",".join(sorted(config.private_data)) or "none",
        **{KINDS[kind][0]: age_text(age) for kind, age in ages.items()},
        "SlurmUser": config.slurm_user,
        "StorageType": (desk.keeper.books.url or "sqlite").partition(":")[0],
        "TrackWCKey": "Yes",
    }
    return Message(
        Dbd.DBD_GOT_CONFIG_KEYPAIRS, wire.DbdConfigPairs([wire.ConfigKeyPair(k, str(v)) for k, v in pairs.items()])
    )


def statistics(request: None, desk: Desk) -> wire.DbStats:
    """DBD_GET_STATS: requests by kind, and by user."""

    def by(part: int) -> list[wire.DbRpcObj]:
        counts, times = Counter[int](), Counter[int]()
        for key, count in desk.keeper.requests.copy().items():
            counts[key[part]] += count
            times[key[part]] += desk.keeper.requests_us[key]
        return [wire.DbRpcObj(count, number, times[number]) for number, count in counts.items()]

    return wire.DbStats(wire.DbRollupStats(None, [wire.DbRollup()] * 3), [], by(0), desk.keeper.counted_since_s, by(1))


def clear_statistics(request: None, desk: Desk) -> None:
    """DBD_CLEAR_STATS."""
    desk.keeper.requests.clear()
    desk.keeper.requests_us.clear()
    desk.keeper.counted_since_s = desk.draft.now_s


def roll(request: wire.DbdRollUsage, desk: Desk) -> str:
    """DBD_ROLL_USAGE: these hours anew, or without a start those that are due."""
    database, now_s = desk.keeper.books.current(), desk.draft.now_s
    if request.start:
        rollup.roll(database, request.start, min(request.end or now_s, now_s + HOUR_S))
    while not request.start and rollup.go_on(database, now_s):
        pass
    return _DONE


def _check_alone(desk: Desk) -> None:
    if desk.keeper.has_copies:
        text = (
            "Each controller stores its own copy of the accounting history: set accounting_purge in flurm.toml to "
            "purge and archive on all of them"
        )
        raise TurnedDown(Errno.ESLURM_NOT_SUPPORTED, text)


def archive(cond: wire.DbArchiveCond, desk: Desk) -> str:
    """DBD_ARCHIVE_DUMP, with the configured ages where it has none."""
    _check_alone(desk)
    config, jobs, ages = desk.keeper.config, cond.job_cond, {}
    if cond.archive_script or any(
        getattr(jobs, f"{each}_list") for each in ("acct", "associd", "groupid", "partition", "step", "userid")
    ):
        raise TurnedDown(
            Errno.ESLURM_NOT_SUPPORTED,
            "FLURM selects records to archive only by age and cluster, and does not support archive scripts",
        )
    for kind in KINDS:
        given = getattr(cond, f"purge_{kind}") % NO_VAL
        if given & PURGE_BASE or kind in config.accounting_purge:
            ages[kind] = given if given & PURGE_BASE else config.accounting_purge[kind] | given & PurgeFlag.ARCHIVE
    directory = as_given(cond.archive_dir) or config.accounting_archive_dir
    while desk.keeper.books.purge(ages, directory, desk.draft.now_s, words(jobs.cluster_list)):
        pass
    return _DONE


def load(request: wire.DbArchive, desk: Desk) -> str:
    """DBD_ARCHIVE_LOAD."""
    _check_alone(desk)
    if not request.archive_file:
        raise TurnedDown(Errno.ESLURM_NOT_SUPPORTED, "FLURM can load only its own archive files, not SQL statements")
    try:
        purge.load(desk.keeper.books.current(), Path(as_given(request.archive_file)))
    except OSError as error:
        raise TurnedDown(Errno.SLURM_ERROR, f"cannot read {request.archive_file}: {error.strerror}") from error
    except ValueError as error:
        raise TurnedDown(Errno.SLURM_ERROR, str(error)) from error
    return _DONE

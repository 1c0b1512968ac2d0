"""Handlers for administrative accounting requests: configuration, statistics, rollups and archives."""

from collections import Counter
from pathlib import Path

from flurm.accounting.history import purge, rollup
from flurm.accounting.session import ClientSession
from flurm.bridge.accounting.name_filters import lowercase_names
from flurm.config.purge_ages import PURGE_KINDS, format_purge_age
from flurm.net.persistent import PersistentRpcError
from flurm.slurm.periods import HOUR_S
from flurm.slurm.sanitize import restore_text
from protocol import messages as wire
from protocol.constants import INFINITE, NO_VAL, LogLevel
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import PURGE_BASE, PersistFlag, PurgeFlag
from protocol.dbd_nested import NestedMessage
from protocol.errno import Errno
from protocol.versions import Version

_SUCCESS = "SUCCESS"


def get_config(request: wire.DbdGetConfig, session: ClientSession) -> NestedMessage:
    """Handle DBD_GET_CONFIG. The database's location and password are never disclosed."""
    config, (host, port) = session.backend.config, session.local_address
    ages = {kind: config.accounting_purge.get(kind, 0) for kind in PURGE_KINDS}
    if session.version >= Version.V26_05:
        conf = wire.DbdConf(config.accounting_archive_dir, dbd_addr=host, dbd_host=host, dbd_port=port, track_wckey=1)
        conf.debug_level, conf.syslog_debug, conf.max_time_range = LogLevel.INFO, LogLevel.NOT_SET, INFINITE
        if config.preserve_case_user:
            conf.parameters, conf.persist_conn_rc_flags = "PreserveCaseUser", PersistFlag.P_USER_CASE
        for kind, age in ages.items():
            setattr(conf, f"purge_{kind}", age or NO_VAL)
        return NestedMessage(Dbd.DBD_GOT_CONFIG, conf)
    pairs = {
        "ArchiveDir": config.accounting_archive_dir or session.backend.store.directory / "archive",
        **{PURGE_KINDS[kind][1]: "Yes" if age & PurgeFlag.ARCHIVE else "No" for kind, age in ages.items()},
        "AuthType": f"auth/{config.auth_type}",
        "DbdAddr": host,
        "DbdPort": port,
        **({"Parameters": "PreserveCaseUser"} if config.preserve_case_user else {}),
        "PrivateData": ",".join(sorted(config.private_data)) or "none",
        **{PURGE_KINDS[kind][0]: format_purge_age(age) for kind, age in ages.items()},
        "SlurmUser": config.slurm_user,
        "StorageType": (session.backend.store.url or "sqlite").partition(":")[0],
        "TrackWCKey": "Yes",
    }
    return NestedMessage(
        Dbd.DBD_GOT_CONFIG_KEYPAIRS, wire.DbdConfigPairs([wire.ConfigKeyPair(k, str(v)) for k, v in pairs.items()])
    )


def get_statistics(request: None, session: ClientSession) -> wire.DbStats:
    """Handle DBD_GET_STATS: return request counts and times by message type and by user."""

    def totals_by(key_index: int) -> list[wire.DbRpcObj]:
        """Sum request counts and times by message type (`key_index` 0) or by uid (1)."""
        counts, times = Counter[int](), Counter[int]()
        for key, count in session.backend.request_counts.copy().items():
            counts[key[key_index]] += count
            times[key[key_index]] += session.backend.request_times_us[key]
        return [wire.DbRpcObj(count, number, times[number]) for number, count in counts.items()]

    return wire.DbStats(
        wire.DbRollupStats(None, [wire.DbRollup()] * 3), [], totals_by(0), session.backend.stats_since_s, totals_by(1)
    )


def clear_statistics(request: None, session: ClientSession) -> None:
    """Handle DBD_CLEAR_STATS: reset the request counters."""
    session.backend.request_counts.clear()
    session.backend.request_times_us.clear()
    session.backend.stats_since_s = session.txn.now_s


def roll_up_usage(request: wire.DbdRollUsage, session: ClientSession) -> str:
    """Handle DBD_ROLL_USAGE: recompute the given period, or all due hours if no start is given."""
    database, now_s = session.backend.store.flushed_database(), session.txn.now_s
    if request.start:
        rollup.roll_up_range(database, request.start, min(request.end or now_s, now_s + HOUR_S))
    while not request.start and rollup.roll_up_due(database, now_s):
        pass
    return _SUCCESS


def _require_single_store(session: ClientSession) -> None:
    """Reject an archive request if each controller stores its own copy of the accounting database."""
    if session.backend.has_replicas:
        text = (
            "Each controller stores its own copy of the accounting history: set accounting_purge in flurm.toml to "
            "purge and archive on all of them"
        )
        raise PersistentRpcError(Errno.ESLURM_NOT_SUPPORTED, text)


def dump_archive(cond: wire.DbArchiveCond, session: ClientSession) -> str:
    """Handle DBD_ARCHIVE_DUMP: archive and purge old records, defaulting to the configured ages."""
    _require_single_store(session)
    config, jobs, ages = session.backend.config, cond.job_cond, {}
    if cond.archive_script or any(
        getattr(jobs, f"{field}_list") for field in ("acct", "associd", "groupid", "partition", "step", "userid")
    ):
        raise PersistentRpcError(
            Errno.ESLURM_NOT_SUPPORTED,
            "FLURM selects records to archive only by age and cluster, and does not support archive scripts",
        )
    for kind in PURGE_KINDS:
        requested = getattr(cond, f"purge_{kind}") % NO_VAL
        if requested & PURGE_BASE or kind in config.accounting_purge:
            ages[kind] = (
                requested if requested & PURGE_BASE else config.accounting_purge[kind] | requested & PurgeFlag.ARCHIVE
            )
    directory = restore_text(cond.archive_dir) or config.accounting_archive_dir
    if config.host_role is not None and directory != config.accounting_archive_dir:
        # Root on any host is an administrator, but must not place files on a host that holds the CA key.
        raise PersistentRpcError(
            Errno.ESLURM_ACCESS_DENIED, "choose the directory with `flurm config set accounting_archive_dir=PATH`"
        )
    while session.backend.store.purge(ages, directory, session.txn.now_s, lowercase_names(jobs.cluster_list)):
        pass
    return _SUCCESS


def load_archive(request: wire.DbArchive, session: ClientSession) -> str:
    """Handle DBD_ARCHIVE_LOAD: load a FLURM archive file into the history."""
    _require_single_store(session)
    if not request.archive_file:
        raise PersistentRpcError(
            Errno.ESLURM_NOT_SUPPORTED, "FLURM can load only its own archive files, not SQL statements"
        )
    try:
        purge.load_archive_file(session.backend.store.flushed_database(), Path(restore_text(request.archive_file)))
    except OSError as error:
        raise PersistentRpcError(Errno.SLURM_ERROR, f"cannot read {request.archive_file}: {error.strerror}") from error
    except ValueError as error:
        raise PersistentRpcError(Errno.SLURM_ERROR, str(error)) from error
    return _SUCCESS

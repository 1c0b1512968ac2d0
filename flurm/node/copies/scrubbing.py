"""Rereading all that this node stores once a week, so that damage is found while another machine can repair it.

A pass visits the copies, the copied output and the cached data sets in the order of their labels. The spool records how
far it is, so a restart does not begin again. Damage rarely comes alone, so a reader that meets some starts a pass too.
"""

import contextlib
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import structlog

from flurm.node import job_directory, output_records, spool
from flurm.node.copies import ledger
from flurm.node.copies.output_store import OutputStore
from flurm.node.data_sets import checksums, metadata
from flurm.node.data_sets.cache import Cache
from flurm.trees.blob_files import DAMAGED_DIR, DISK_ERRORS, last_damage_s, note_damage
from flurm.trees.store import Store
from flurm.util import scrub_pace

RECORD_NAME, RECORDS_MARK = "scrubbed", "RECORDS"
_RECORD_DIRS = (job_directory.RECORDS_DIR, output_records.RECORDS_DIR, ledger.RECORDS_DIR)
EXTRA_PASS_INTERVAL_S = 3600
"""The least time from the end of one pass after damage to the next, so that a failing disk is not read without rest."""
USED_INTERVAL_S = 86400
"""A cached version is also reread when a job gets it this long after the last time."""
_NEVER_SCRUBBED = {"started_s": 0, "after": None, "damage_s": 0, "extra_pass_s": 0}

log = structlog.get_logger(__name__)


def check_used_versions(store: Store, cache: Cache, pause: checksums.Pause) -> None:
    """Record the checksums of new cached versions, and reread those that jobs keep using. Raises OSError."""
    for version_id in cache.ids():
        directory = cache.root / version_id
        # It may have been evicted meanwhile, or its owner has replaced the directory.
        with contextlib.suppress(FileNotFoundError, NotADirectoryError, PermissionError):
            if not (checked_s := checksums.last_check_s(directory)):
                if cache.find(version_id) and not metadata.check(directory):
                    checksums.record(directory, pause)
            elif cache.used_s(version_id) > checked_s + USED_INTERVAL_S:
                _check_cached(store, directory, pause)


def _check_cached(store: Store, directory: Path, pause: checksums.Pause) -> None:
    # What a job has changed says nothing against the disk.
    if not metadata.check(directory) and checksums.check(directory, pause):
        note_damage(store.root)


def scrub_if_due(spool_dir: Path, store: Store, outputs: OutputStore, cache: Cache, pause: checksums.Pause) -> None:
    """Begin or continue a pass if it is time for one. Raises OSError."""
    progress: dict[str, Any] = _NEVER_SCRUBBED | (spool.read_record(spool_dir, RECORD_NAME) or {})
    has_new_damage = last_damage_s(store.root) != progress["damage_s"]
    if progress["after"] is None:
        has_rested = abs(time.time() - progress["extra_pass_s"]) >= EXTRA_PASS_INTERVAL_S
        if not (scrub_pace.is_due(progress["started_s"]) or (has_new_damage and has_rested)):
            return
        progress |= {"started_s": time.time(), "after": ""}
    for label, check in sorted(_list_checks(store, outputs, cache, pause), key=lambda pair: pair[0]):
        if label <= progress["after"]:
            continue
        try:
            check()
        except FileNotFoundError:  # It has been deleted meanwhile.
            continue
        except OSError as error:
            log.warning("cannot check stored files", files=label, reason=str(error))
        spool.write_record(spool_dir, RECORD_NAME, progress | {"after": label})
        pause()
    store.delete_unshared()
    if has_new_damage:
        progress["extra_pass_s"] = time.time()
    spool.write_record(spool_dir, RECORD_NAME, progress | {"after": None, "damage_s": last_damage_s(store.root)})


def _list_checks(
    store: Store, outputs: OutputStore, cache: Cache, pause: checksums.Pause
) -> Iterator[tuple[str, Callable[[], None]]]:
    shared_inodes: set[int] = set()
    yield from ((f"copy {name}", partial(store.check, name, pause, shared_inodes)) for name in store.names())
    yield from ((f"data {name}", partial(_check_cached, store, cache.root / name, pause)) for name in cache.ids())
    yield "records", partial(_check_records, store, cache.root.parent, outputs)
    for header in outputs.headers():
        yield f"output {header.job_id} {header.node} {header.stream}", partial(outputs.check, header, pause)


def _check_records(store: Store, spool_dir: Path, outputs: OutputStore) -> None:
    """Find the damaged headers of output, and the damaged records of this node's own jobs, which have no copy."""
    outputs.find_lost_headers()
    paths = (path for name in _RECORD_DIRS for path in sorted((spool_dir / name).glob("[!.]*")) if _is_damaged(path))
    mark = store.root / DAMAGED_DIR / RECORDS_MARK
    if text := "\n".join(map(str, paths)):
        note_damage(store.root)
        mark.write_text(text)
    else:
        mark.unlink(missing_ok=True)


def _is_damaged(record: Path) -> bool:
    try:
        # A power failure leaves a record empty.
        return spool.read_record(record.parent, record.name) is None and bool(record.read_bytes().strip(b"\0"))
    except OSError as error:
        return error.errno in DISK_ERRORS

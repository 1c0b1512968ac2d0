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

from flurm.node import spool
from flurm.node.copies.output_store import OutputStore
from flurm.node.data_sets import checksums
from flurm.node.data_sets.cache import Cache
from flurm.trees.blob_files import last_damage_s, note_damage
from flurm.trees.store import Store
from flurm.util import scrub_pace

RECORD_NAME = "scrubbed"
EXTRA_PASS_INTERVAL_S = 3600
"""The least time from the end of one pass after damage to the next, so that a failing disk is not read without rest."""
_NEVER_SCRUBBED = {"started_s": 0, "after": None, "damage_s": 0, "extra_pass_s": 0}

log = structlog.get_logger(__name__)


def record_new_versions(cache: Cache, pause: checksums.Pause) -> None:
    """Record the checksums of the cached versions that lack them. Raises OSError."""
    for version_id in cache.ids():
        directory = cache.root / version_id
        if not checksums.has_checksums(directory) and cache.find(version_id):
            # It may have been evicted meanwhile, or its owner has replaced the directory.
            with contextlib.suppress(FileNotFoundError, NotADirectoryError, PermissionError):
                checksums.record(directory, pause)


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
    def check_cached(directory: Path) -> None:
        if checksums.check(directory, pause):
            note_damage(store.root)

    shared_inodes: set[int] = set()
    yield from ((f"copy {name}", partial(store.check, name, pause, shared_inodes)) for name in store.names())
    yield from ((f"data {name}", partial(check_cached, cache.root / name)) for name in cache.ids())
    for header in outputs.headers():
        yield f"output {header.job_id} {header.node} {header.stream}", partial(outputs.check, header, pause)

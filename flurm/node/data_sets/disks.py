"""Measures the disks that have had no room for a user's job, so that the leader learns when they do."""

import json
import os
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import structlog

from flurm.node.copies.scrubbing import RECORDS_MARK
from flurm.node.copies.service import OUTPUT_DIR
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.user_file_ops import request_file_op
from flurm.node.data_sets.cache import Cache
from flurm.node.data_sets.checksums import DAMAGED_SUFFIX
from flurm.slurm import name_service
from flurm.slurm.sanitize import restore_text
from flurm.trees import blob_files
from flurm.trees.store import Store
from flurm.util.disk_space import free_bytes
from protocol.data_sets import DAMAGE_SHOWN_S, WatchedDisk

SAME_DISK_BYTES = 16 << 20

log = structlog.get_logger(__name__)


def measure(disks: Sequence[WatchedDisk], cache: Cache, system: NodeSystem) -> Iterator[tuple[int, str, int]]:
    """Yield the uid, path and free bytes of each disk, after evicting cached data sets if that makes enough room."""
    smallest_requests = {(disk.uid, disk.path): disk for disk in sorted(disks, key=lambda disk: -disk.needed_bytes)}
    for disk in smallest_requests.values():
        uid, gid = (disk.user and name_service.uid_and_gid(restore_text(disk.user))) or (disk.uid, disk.gid)
        gids = [*name_service.groups_of(uid).gids] or [gid]
        request = {"do": "free", "uid": uid, "gid": gid, "gids": gids, "path": disk.path}
        error_number, reply = request_file_op(request, system)
        if error_number:
            log.debug("cannot measure a full disk", path=disk.path, reason=os.strerror(error_number))
            continue
        # The volumes of one ZFS or Btrfs pool share their space, but not their device number.
        if abs(int(reply) - free_bytes(str(cache.root))) < SAME_DISK_BYTES:
            cache.free_up(
                disk.needed_bytes - int(reply), kept={version_id for each in disks for version_id in each.inputs}
            )
        yield disk.uid, disk.path, int(reply)


def measure_leftovers(system: NodeSystem, request: dict[str, Any]) -> int:
    """Return the size of some `paths` in /dev/shm, as far as their user can tell."""
    paths = json.dumps(request.pop("paths")).encode()
    error_number, reply = request_file_op(request | {"do": "measure_leftovers"}, system, paths)
    return 0 if error_number else int(reply)


def describe_damage(store: Store, cache: Cache) -> str:
    """Say what `flurm status` shows for a week after damage was found, and until it is repaired. Raises OSError."""
    found_s, marks = blob_files.last_damage_s(store.root), sorted((store.root / blob_files.DAMAGED_DIR).glob("[!_]*"))
    damaged = [path for mark in marks for path in _list_marked(store, mark)]
    if found_s:  # Otherwise a job has changed the cached files.
        damaged += [str(mark.with_suffix("")) for mark in cache.root.glob(f"*{DAMAGED_SUFFIX}")]
    if not (damaged or time.time() - found_s <= DAMAGE_SHOWN_S):
        return ""
    state = "have been repaired or deleted"
    if damaged:
        state = f"are not repaired yet: {damaged[0][-500:]}" + (f" and {len(damaged) - 1} more" if damaged[1:] else "")
    day = time.strftime("%Y-%m-%d", time.localtime(found_s or time.time()))
    return f"stored files in {store.root.parent} were found damaged on {day} and {state}; check that disk"


def _list_marked(store: Store, mark: Path) -> list[str]:
    """Return the paths for which a mark of damage stands."""
    if mark.name == RECORDS_MARK:
        return [path for path in mark.read_text().splitlines() if Path(path).exists()]
    return [str(store.root / (OUTPUT_DIR if mark.name[0].isdigit() else "") / mark.name)]

"""Builders of source trees and code snapshots."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from flurm.client.sync.scan import Snapshot, scan
from flurm.net.code_transfer import send_snapshot
from flurm.net.gateway_client import GatewayClient
from flurm.storage.code_store import open_store
from protocol.code_snapshots import Limits

LIMITS = Limits(256 << 20, 100_000, 30 * 86400)


def write_tree(root: Path, files: Mapping[str, str | bytes]) -> Path:
    """Create files, and their directories, by relative path."""
    root.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(os.fsencode(content))
    return root


def read_tree(root: Path) -> dict[str, bytes]:
    """Return the regular files below a directory, without the marker of a job directory."""
    files = (path for path in root.rglob("*") if path.is_file() and not path.is_symlink())
    return {str(path.relative_to(root)): path.read_bytes() for path in files if path.name != ".flurm-snapshot"}


def snapshot_of(root: Path, files: Mapping[str, str | bytes]) -> Snapshot:
    """Write files and take a snapshot of their directory."""
    return Snapshot(scan(write_tree(root, files), LIMITS))


def store_snapshot(state_dir: Path, uid: int, snapshot: Snapshot, now_s: int = 0, **options) -> None:
    """Put a whole snapshot into a controller's state directory."""
    with open_store(state_dir, uid, create=True) as store:
        missing = store.add_manifest(snapshot.digest, snapshot.packed_manifest, snapshot.manifest, now_s, **options)
        store.add_chunks(snapshot.read_chunks(missing))


def upload(gateway: GatewayClient, snapshot: Snapshot, headers: Mapping[str, str] | None = None) -> int:
    """Send a snapshot to a gateway, and return the number of bytes sent."""
    sizes = snapshot.manifest.chunk_sizes()
    return send_snapshot(gateway, snapshot.digest, snapshot.packed_manifest, sizes, snapshot.read_chunks, headers)

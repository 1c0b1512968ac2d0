"""Builders of source trees and code snapshots."""

import hashlib
import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec
import pytest

from flurm.client.sync.scan import Snapshot, scan
from flurm.jobdir.unpack import unpack
from flurm.net.code_transfer import send_snapshot
from flurm.net.gateway_client import GatewayClient
from flurm.storage.code_store import open_store
from flurm.trees.listing import Entry
from flurm.trees.snapshots import sized_chunks
from protocol import code_snapshots as wire
from protocol.code_snapshots import Limits
from protocol.job_directory import OWN_NAMES

LIMITS = Limits(256 << 20, 100_000, 0)
needs_git = pytest.mark.skipif(not shutil.which("git"), reason="needs git")


def git(directory: Path, *arguments: str | Path) -> str:
    """Run git, and return its output."""
    settings = ("user.name=a", "user.email=a@example.org", "protocol.file.allow=always")
    command = ["git", *(word for setting in settings for word in ("-c", setting)), *arguments]
    return os.fsdecode(subprocess.run(command, cwd=directory, capture_output=True, check=True).stdout)


def write_tree(root: Path, files: Mapping[str, str | bytes]) -> Path:
    """Create files, and their directories, by relative path."""
    root.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(os.fsencode(content))
    return root


def read_tree(root: Path) -> dict[str, bytes]:
    """Return the regular files below a directory, without those that FLURM keeps in a job directory."""
    files = (path for path in root.rglob("*") if path.is_file() and not path.is_symlink())
    return {str(path.relative_to(root)): path.read_bytes() for path in files if path.name not in OWN_NAMES}


def snapshot_of(root: Path, files: Mapping[str, str | bytes]) -> Snapshot:
    """Write files and take a snapshot of their directory."""
    return Snapshot(scan(write_tree(root, files), lambda: LIMITS))


def store_snapshot(state_dir: Path, uid: int, snapshot: Snapshot, now_s: int = 0, **options) -> None:
    """Put a whole snapshot into a controller's state directory."""
    with open_store(state_dir, uid, create=True) as store:
        missing = store.add_manifest(snapshot.digest, snapshot.packed_manifest, snapshot.manifest, now_s, **options)
        store.add_chunks(snapshot.read_chunks(missing))


def upload(gateway: GatewayClient, snapshot: Snapshot, headers: Mapping[str, str] | None = None) -> int:
    """Send a snapshot to a gateway, and return the number of bytes sent."""
    sizes = snapshot.manifest.chunk_sizes()
    return send_snapshot(gateway, snapshot.digest, snapshot.packed_manifest, sizes, snapshot.read_chunks, headers)


class LocalSource:
    """A snapshot as the unpacker's source. With `has_mtimes=False`, it is stored as release 0.3.0 did."""

    is_local = False

    def __init__(self, snapshot: Snapshot, *, has_mtimes: bool = True) -> None:
        manifest = snapshot.manifest
        old = (manifest.directories, manifest.files, manifest.links)
        data = msgspec.msgpack.encode(manifest if has_mtimes else old)
        self.digest, self._packed = hashlib.sha256(data).hexdigest(), wire.compress(data)
        self._chunks = dict(zip(sizes := manifest.chunk_sizes(), snapshot.read_chunks(sizes), strict=True))

    def manifest(self) -> tuple[bytes, wire.Manifest]:
        return self._packed, wire.decode_manifest(self.digest, self._packed)

    def chunks(self, files: list[Entry]) -> Iterator[bytes]:
        return (wire.open_chunk(digest, self._chunks[digest]) for file in files for digest, _ in sized_chunks(file))

    def unpack(self, directory: Path, run: int = 0) -> dict[str, bytes]:
        """Fill a job's directory, and return its files."""
        unpack(self, self.digest, directory, run)
        return read_tree(directory)

"""The format of code snapshots (`--sync`), and the names by which a job refers to one.

A snapshot is a *manifest*, which lists directories, files and symbolic links, and the *chunks* of the files' contents.
Both are identified by their SHA-256 and are stored and sent compressed, so only new chunks need to be uploaded.
Controllers and nodes accept a manifest only if nothing in it can lead out of the directory into which it is unpacked.
"""

import hashlib
import re
from collections.abc import Iterable, Iterator
from typing import Annotated

import msgspec
from isal import isal_zlib

CHUNK_BYTES = 512 << 10
BATCH_BYTES, BATCH_CHUNKS = 4 << 20, 4096
"""The limits on the chunks in one request, before compression."""
MAX_BATCH_BODY_BYTES = 2 * BATCH_BYTES
MAX_MANIFEST_BYTES = 32 << 20
MAX_PATH_BYTES, MAX_NAME_BYTES = 3072, 255
MAX_MTIME_NS = (1 << 63) - 1
SPANK_PREFIX = "_FLURM_CODE="
"""The start of the `spank_job_env` entry `DIGEST/SUBDIRECTORY`: a job's snapshot and its working directory in it."""
DIGEST_PATTERN = "[0-9a-f]{64}"

LIMITS_PATH, MAINTENANCE_PATH = "/v1/code/limits", "/v1/code/maintenance"
SNAPSHOT_PATH, COMMIT_PATH = "/v1/code/snapshots/{digest}", "/v1/code/snapshots/{digest}/commit"
UPLOAD_PATH, DOWNLOAD_PATH = "/v1/code/chunks/upload", "/v1/code/chunks/download"
OWNER_NAME_HEADER = "x-flurm-owner-name"
"""The percent-encoded login name that goes with `OWNER_HEADER`."""
OWNER_HEADER = "x-flurm-owner"
"""The header in which a controller names the user whose snapshot it replicates."""
UNCHECKED_HEADER = "x-flurm-unchecked"
"""The header of a download whose receiver checks the chunks, and asks again without it if one is corrupt."""

_SPECIAL_NAMES = frozenset((b"", b".", b".."))

ChunkDigest = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


class InvalidSnapshotError(ValueError):
    """A manifest or chunk is malformed, too large or unsafe."""


class Limits(msgspec.Struct, frozen=True):
    """A cluster's limits on one snapshot, and how long it keeps job directories."""

    max_bytes: int
    max_files: int
    job_directory_s: int


class File(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A regular file. All of its chunks but the last have `CHUNK_BYTES`."""

    path: bytes
    size: Annotated[int, msgspec.Meta(ge=0)]
    is_executable: bool
    chunks: tuple[ChunkDigest, ...]

    def sized_chunks(self) -> Iterator[tuple[bytes, int]]:
        """Yield the digest and size of each chunk."""
        for index, digest in enumerate(self.chunks):
            yield digest, min(CHUNK_BYTES, self.size - index * CHUNK_BYTES)


class Manifest(msgspec.Struct, frozen=True, array_like=True):
    """The tree of a snapshot. Paths are relative, and a directory precedes those inside it."""

    directories: list[bytes]
    files: list[File]
    links: list[tuple[bytes, bytes]]
    """Symbolic links and their targets."""
    mtimes_ns: list[Annotated[int, msgspec.Meta(ge=0, le=MAX_MTIME_NS)]] = []
    """The modification time of each of the `paths`. Release 0.3.0 stored none."""
    modes: list[Annotated[int, msgspec.Meta(ge=0, le=0o777)]] = []
    """The permissions of the directories and files. Release 0.4.0 stored none."""
    marks: dict[int, bytes] = {}
    """For the files with hard links or holes, by their index, the `target` of their `flurm.trees.listing.Entry`."""

    def paths(self) -> list[bytes]:
        """Return the paths of the directories, the files and the links."""
        return [*self.directories, *(file.path for file in self.files), *(path for path, _ in self.links)]

    @property
    def size(self) -> int:
        """The total size of the files."""
        return sum(file.size for file in self.files)

    def chunk_sizes(self) -> dict[bytes, int]:
        """Return the size of each distinct chunk, by digest. Raises InvalidSnapshotError."""
        sizes: dict[bytes, int] = {}
        for file in self.files:
            is_small = len(file.chunks) == 1  # Most files are, and a generator would triple the time.
            for digest, size in ((file.chunks[0], file.size),) if is_small else file.sized_chunks():
                if sizes.setdefault(digest, size) != size:
                    raise InvalidSnapshotError("the manifest gives one chunk two sizes")
        return sizes


def encode_manifest(manifest: Manifest) -> tuple[str, bytes]:
    """Return a snapshot's digest and its compressed manifest. Raises InvalidSnapshotError."""
    fields = list(msgspec.structs.astuple(manifest))
    while len(fields) > 4 and not fields[-1]:  # The digest of the empty snapshot depends on the encoding of 0.4.0.
        fields.pop()
    data = msgspec.msgpack.encode(fields)
    if len(data) > MAX_MANIFEST_BYTES:
        raise InvalidSnapshotError(f"the list of files is longer than {MAX_MANIFEST_BYTES >> 20} MiB")
    return hashlib.sha256(data).hexdigest(), compress(data)


def decode_manifest(digest: str, packed: bytes) -> Manifest:
    """Decode a compressed manifest, and check its digest and its paths. Raises InvalidSnapshotError."""
    data = decompress(packed, MAX_MANIFEST_BYTES)
    if hashlib.sha256(data).hexdigest() != digest:
        raise InvalidSnapshotError("the manifest does not match its digest")
    try:
        manifest = msgspec.msgpack.decode(data, type=Manifest)
    except msgspec.DecodeError as error:
        raise InvalidSnapshotError(f"the manifest is malformed: {error}") from None
    _check_tree(manifest)
    return manifest


def _check_tree(manifest: Manifest) -> None:
    directories, seen = {b""}, set[bytes]()

    def add(path: bytes) -> None:
        # Every parent must be a listed directory, so that nothing is written through a link.
        if not is_inner_path(path) or path in seen or path.rpartition(b"/")[0] not in directories:
            raise InvalidSnapshotError(f"the manifest has the invalid path {path[:200]!r}")
        seen.add(path)

    for path in manifest.directories:
        add(path)
        directories.add(path)
    for file in manifest.files:
        add(file.path)
        if len(file.chunks) != -(-file.size // CHUNK_BYTES):
            raise InvalidSnapshotError(f"the size of {file.path[:200]!r} does not match its chunks")
    for path, target in manifest.links:
        add(path)
        if not _is_inner_target(path, target):
            raise InvalidSnapshotError(f"the link {path[:200]!r} leads out of the snapshot")
    if len(manifest.mtimes_ns) not in (0, len(seen)):
        raise InvalidSnapshotError("the manifest's modification times do not match its paths")
    if len(manifest.modes) not in (0, len(seen) - len(manifest.links)):
        raise InvalidSnapshotError("the manifest's modes do not match its paths")


def is_inner_path(path: bytes) -> bool:
    """Return whether a path is relative, normalized and short enough."""
    names = path.split(b"/")
    is_short = len(path) <= MAX_NAME_BYTES or (len(path) <= MAX_PATH_BYTES and max(map(len, names)) <= MAX_NAME_BYTES)
    return is_short and _SPECIAL_NAMES.isdisjoint(names) and b"\0" not in path


def _is_inner_target(path: bytes, target: bytes) -> bool:
    """Return whether a link stays in the tree. A `..` after a name is refused, because that name may be a link."""
    names = target.split(b"/")
    ups = next((index for index, name in enumerate(names) if name != b".."), len(names))
    rest = b"/".join(names[ups:])
    return ups <= path.count(b"/") and (ups == len(names) or rest == b"." or is_inner_path(rest))


def compress(data: bytes) -> bytes:
    """Compress a chunk or a manifest in zlib's format."""
    return isal_zlib.compress(data, 1)


def decompress(packed: bytes, max_bytes: int) -> bytes:
    """Decompress a chunk or a manifest of at most `max_bytes`. Raises InvalidSnapshotError."""
    stream = isal_zlib.decompressobj()
    try:
        data = stream.decompress(packed, max_bytes + 1)
    except isal_zlib.error as error:  # type: ignore[misc]  # Its stub declares an instance.
        raise InvalidSnapshotError(f"the data cannot be decompressed: {error}") from None
    # Padding would take up space that the quota does not count.
    is_padded = bool(stream.unused_data) or len(packed) > len(data) + len(data) // 4 + 64
    if len(data) > max_bytes or not stream.eof or is_padded:
        raise InvalidSnapshotError("the data is incomplete or too long")
    return data


def open_chunk(digest: bytes, packed: bytes) -> bytes:
    """Decompress a chunk and check its digest. Raises InvalidSnapshotError."""
    data = decompress(packed, CHUNK_BYTES)
    if hashlib.sha256(data).digest() != digest:
        raise InvalidSnapshotError("a chunk does not match its digest")
    return data


def batches(chunks: Iterable[tuple[bytes, int]]) -> Iterator[list[bytes]]:
    """Group (digest, size) pairs into the digests of one request each."""
    batch: list[bytes] = []
    total = 0
    for digest, size in chunks:
        if total + size > BATCH_BYTES or len(batch) == BATCH_CHUNKS:
            yield batch
            batch, total = [], 0
        batch.append(digest)
        total += size
    if batch:
        yield batch


def requested_snapshot(spank_job_env: Iterable[str | None]) -> tuple[str, str] | None:
    """Return the digest of a job's snapshot and its working directory in it, or None. Raises InvalidSnapshotError."""
    for entry in spank_job_env:
        if entry and entry.startswith(SPANK_PREFIX):
            digest, _, inner = entry.removeprefix(SPANK_PREFIX).partition("/")
            is_inside = not inner or is_inner_path(inner.encode(errors="replace"))
            if not (re.fullmatch(DIGEST_PATTERN, digest) and is_inside):
                raise InvalidSnapshotError("the job's reference to its code snapshot is malformed")
            return digest, inner
    return None

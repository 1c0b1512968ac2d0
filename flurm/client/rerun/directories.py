"""Recovering a job's submission and snapshot from its directories.

The job may have changed any file there, so each chunk is checked against the snapshot's manifest. What one directory
lacks may be intact in that of another task or node, or in the current directory.
"""

import contextlib
import hashlib
import os
import posixpath
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property, partial
from itertools import islice

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.cp.places import ClientNodes, Place, exchange_with
from flurm.client.cp.transfer import explaining_errors, open_local
from flurm.client.directory_cleanup import Found, Nodes, select_named
from flurm.client.errors import CommandError
from flurm.client.nodes import load_nodes
from flurm.client.rerun import stored
from flurm.client.rerun.submission import Submission
from flurm.client.sync.expiry import directory_of
from flurm.client.sync.upload import store_snapshot
from flurm.net.gateway_client import GatewayError
from flurm.trees.calls import Call, CopyError, direct
from flurm.trees.live import LiveTree
from flurm.trees.messages import GetHead
from flurm.trees.source import Source, read_file
from flurm.trees.stored import StoredTree
from flurm.util.terminal_text import sanitize_text
from flurm.util.threads import create_thread_pool
from protocol import code_snapshots as wire
from protocol.code_snapshots import File, InvalidSnapshotError, Manifest
from protocol.job_copies import directory_copy_name
from protocol.job_directory import MANIFEST_NAME
from protocol.messages import JobInfo

MAX_DIRECTORIES = 8
"""The number of a job's directories in which each file is looked for."""
MAX_CONCURRENT_READS = 4


class Directories:
    """The caller's directories of a job or of array tasks. Methods raise CommandError or RpcError."""

    def __init__(self, name: str, records: Sequence[JobInfo], controller: ControllerClient) -> None:
        """Prepare to look for a job, whose `records` are empty if even the history has dropped it."""
        self._name, self._records, self._controller = name, records, controller
        self._problems: list[str] = []

    @cached_property
    def found(self) -> list[Found]:
        """The directories that exist on the nodes that answer."""
        return self._find(for_copies=False)

    @cached_property
    def copies(self) -> list[Found]:
        """The copies on the nodes that answer."""
        return [item for item in self._find(for_copies=True) if not item.directory.name.endswith("-output")]

    def _find(self, *, for_copies: bool) -> list[Found]:
        # Another user could have edited the submission of theirs, and root would then submit it.
        names = [node.name or "" for node in load_nodes(self._controller)]
        nodes = Nodes(self._controller, names, self._controller.uid, self._problems.append, for_copies=for_copies)
        found = [item for item in nodes.find([self._name]) if item.exists]
        if not self._records:
            return select_named(found, self._name)
        wanted = {posixpath.basename(directory_of(job) or "") for job in self._records}
        return [item for item in found if item.directory.name in wanted]

    def read_submission(self) -> Submission:
        """Return the submission that the job's node has kept, or else that in a copy."""
        for read in self._readers():
            try:
                return read()
            except CommandError as error:
                self._problems.append(str(error))
        if not (self._records or self.found or self.copies or self._problems):
            raise CommandError(f"job {self._name} does not exist, or both its record and its directory are gone")
        raise self._failure("script and options (job_retention)")

    def restore_snapshot(self, digest: str, log: Callable[[str], object]) -> None:
        """Store the job's snapshot on the controllers again."""
        packed, manifest = self._read_manifest(digest)
        log(f"the controllers no longer store the code of job {self._name}; restoring it from the job's directory")
        reader = _ChunkReader([*(source for _, source in self._sources()), open_local()], manifest)
        try:
            store_snapshot(self._controller.gateway(), digest, packed, manifest.chunk_sizes(), reader.read)
        except _ChangedFileError as error:
            raise CommandError(
                f"the code of job {self._name} is gone: {sanitize_text(str(error))} has been changed or deleted in its "
                "directory; run this command at the top of a tree that has the original, or use --sync for other code"
            ) from None
        except GatewayError as error:
            raise CommandError(f"cannot store the code of job {self._name} again: {error}") from None

    def _read_manifest(self, digest: str) -> tuple[bytes, Manifest]:
        for node, source in self._sources():
            try:
                with explaining_errors():
                    packed = read_file(source, MANIFEST_NAME, wire.MAX_MANIFEST_BYTES)[1]
                return packed, wire.decode_manifest(digest, packed)
            except CommandError as error:
                self._problems.append(str(error))
            except InvalidSnapshotError:
                self._problems.append(f"{MANIFEST_NAME} is missing or damaged on {node}")
        raise self._failure("code snapshot")

    def _places(self) -> Iterator[Place]:
        for item in islice(self.found, MAX_DIRECTORIES):
            yield Place(ClientNodes(self._controller), item.directory.job_id, item.nodes[0], item.directory.name)

    def _calls(self) -> Iterator[tuple[str, Call]]:
        for item in islice(self.copies, MAX_DIRECTORIES):
            name = directory_copy_name(item.directory.name, 0)
            yield item.nodes[0], direct(exchange_with(ClientNodes(self._controller), item.nodes[0], name))

    def _sources(self) -> Iterator[tuple[str, Source]]:
        yield from ((place.node, LiveTree(place.call)) for place in self._places())
        for holder, call in self._calls():
            with contextlib.suppress(CopyError):
                yield holder, StoredTree(call, call(GetHead()).latest_pages)

    def _readers(self) -> Iterator[Callable[[], Submission]]:
        yield from (partial(stored.read_from_node, place) for place in self._places())
        yield from (partial(stored.read_from_copy, call) for _, call in self._calls())

    def _failure(self, what: str) -> CommandError:
        if any(job.user_id != self._controller.uid for job in self._records):
            reason = "only its owner can use its directory"
        elif self._records and not any(map(directory_of, self._records)):
            reason = "it has no directory of its own, because it had no snapshot or never started"
        elif self._problems:
            reason = f"its directory cannot supply that: {'; '.join(dict.fromkeys(self._problems))}"
        else:
            reason = "its directory has been deleted"
        name = jobs.format_job_id(self._records[0]) if len(self._records) == 1 else self._name
        return CommandError(f"the controllers no longer store the {what} of job {name}, and {reason}")


class _ChangedFileError(Exception):
    """No directory has the original content of the file that the message names."""


class _ChunkReader:
    """Reads a snapshot's chunks from directories. It keeps one batch's files, whose other chunks are asked for next."""

    def __init__(self, sources: Sequence[Source], manifest: Manifest) -> None:
        self._sources, self._chunks = sources, dict[bytes, bytes]()
        self._files: dict[bytes, list[File]] = {}
        for file in manifest.files:
            for digest in file.chunks:
                self._files.setdefault(digest, []).append(file)

    def read(self, digests: list[bytes]) -> list[bytes]:
        """Return compressed chunks. Raises _ChangedFileError or CommandError."""
        missing = {self._files[digest][0].path: digest for digest in digests if digest not in self._chunks}
        kept = {digest: self._chunks[digest] for digest in digests if digest in self._chunks}
        self._chunks = kept if missing else self._chunks
        with create_thread_pool("reads a job's code", MAX_CONCURRENT_READS) as pool:
            for chunks in pool.map(self._read_file_with, missing.values()):
                self._chunks |= chunks
        for digest in (digest for digest in digests if digest not in self._chunks):
            self._chunks |= self._read_file_with(digest)
        return [wire.compress(self._chunks[digest]) for digest in digests]

    def _read_file_with(self, digest: bytes) -> dict[bytes, bytes]:
        """Return the chunks of a file that still contains this one, by digest. The job may have appended to it."""
        for source in self._sources:
            for file in self._files[digest][:MAX_DIRECTORIES]:
                with explaining_errors():
                    data = read_file(source, os.fsdecode(file.path), file.size)[1][: file.size]
                pieces = (data[start : start + wire.CHUNK_BYTES] for start in range(0, len(data), wire.CHUNK_BYTES))
                if digest in (chunks := {hashlib.sha256(piece).digest(): piece for piece in pieces}):
                    return chunks
        raise _ChangedFileError(os.fsdecode(self._files[digest][0].path))

"""The names of blobs, and the check of every blob that is read.

    5b5c2f2fb88716d45dbba439             the first 96 bits of the SHA-256 of a page or chunk
    5b5c2f2fb88716d45dbba439.00004711    the same for a pack, with its size in eight digits
    5b5c2f2fb88716d45dbba439.17          not a checksum: a blob of release 0.4.0, or a chunk of a huge file

The holder records a checksum for each blob of the last kind (`flurm.trees.blob_files`).
"""

import errno
import hashlib
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import batched

from flurm.trees.calls import MAX_IN_FLIGHT, Call, CopyError
from flurm.trees.messages import Blob, Get, Missing
from flurm.util.threads import create_thread_pool

NAME = re.compile(r"[0-9a-f]{24}(\.[0-9]{1,8})?")
MAX_NAMES = 2000
DAMAGED = errno.EBADMSG
"""The number of the CopyError for a blob whose content is wrong, or that has vanished."""
_CONTENT_NAME = re.compile(r"[0-9a-f]{24}(\.0[0-9]{7})?")


class CheckedBlob(Blob):
    """The reply of a `Call` that has checked the blob already. No message is decoded to this class."""


def digest_of(data: bytes | memoryview) -> str:
    """Return the name of a page or chunk."""
    return hashlib.sha256(data).hexdigest()[:24]


def digest_of_packed(content: bytes) -> int:
    """Return the `Entry.digest` of a file in a pack."""
    return int.from_bytes(hashlib.sha256(content).digest()[:6])


def name_of_pack(data: bytes) -> str:
    """Return the name of a pack. Its size tells a later sender how much of it is still in use."""
    return f"{digest_of(data)}.{len(data):08}"


def digest_in(name: str) -> str | None:
    """Return the digest that a blob's content must have, if its name says that."""
    return name[:24] if _CONTENT_NAME.fullmatch(name) else None


def fetch(call: Call, name: str) -> bytes:
    """Return a blob's content. Raises CopyError, with DAMAGED if it is wrong."""
    digest = digest_in(name)
    for is_checked in (True, False):  # The second request makes the holder find the damage too, and repair it.
        blob = call(Get(name, is_checked))
        if digest is None or isinstance(blob, CheckedBlob) or digest_of(blob.data) == digest:
            return blob.data
    raise CopyError(DAMAGED, "a stored part does not match its checksum")


def fetch_all(call: Call, names: Sequence[str]) -> Iterator[bytes]:
    """Yield the content of blobs, while the next ones are fetched. `call` must be thread-safe. Raises CopyError."""
    with create_thread_pool("reads a copy", MAX_IN_FLIGHT) as pool:
        fetch_one = partial(fetch, call)
        yield from pool.map(fetch_one, names, buffersize=MAX_IN_FLIGHT) if len(names) > 1 else map(fetch_one, names)


def find_missing(call: Call, names: Iterable[str], owner: str = "") -> list[str]:
    """Return the blobs that a holder lacks. Raises CopyError."""
    return [name for batch in batched(names, MAX_NAMES, strict=False) for name in call(Missing([*batch], owner)).blobs]

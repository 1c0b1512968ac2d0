"""The names of blobs, and the check of every blob that is read.

    5b5c2f2fb88716d45dbba439             the first 96 bits of the SHA-256 of a page or chunk
    5b5c2f2fb88716d45dbba439.00004711    the same for a pack, with its size in eight digits
    5b5c2f2fb88716d45dbba439.17          not a checksum: a blob of release 0.4.0, or a chunk of a huge file

The holder records a checksum for each blob of the last kind (`flurm.util.tree_copy.blob_files`).
"""

import errno
import hashlib
import re

from flurm.util.file_copy.operations import Fields
from flurm.util.tree_copy.calls import Call, CopyError

NAME = re.compile(r"[0-9a-f]{24}(\.[0-9]{1,8})?")
DAMAGED = errno.EBADMSG
"""The number of the CopyError for a blob whose content is wrong, or that has vanished."""
_CONTENT_NAME = re.compile(r"[0-9a-f]{24}(\.0[0-9]{7})?")
INTACT: Fields = {}
"""The reply of a `Call` that has checked the blob already. No holder can send this very object."""


def digest_of(data: bytes | memoryview) -> str:
    """Return the name of a page or chunk."""
    return hashlib.sha256(data).hexdigest()[:24]


def name_of_pack(data: bytes) -> str:
    """Return the name of a pack. Its size tells a later sender how much of it is still in use."""
    return f"{digest_of(data)}.{len(data):08}"


def digest_in(name: str) -> str | None:
    """Return the digest that a blob's content must have, if its name says that."""
    return name[:24] if _CONTENT_NAME.fullmatch(name) else None


def get_request(name: str) -> Fields:
    """Return the request with which `fetch` begins. The holder need not check what the reader checks."""
    return {"do": "get", "blob": name, "is_checked": True}


def fetch(call: Call, name: str) -> bytes:
    """Return a blob's content. Raises CopyError, with DAMAGED if it is wrong."""
    digest = digest_in(name)
    # The second request makes the holder find the damage too, and repair it.
    for request in (get_request(name), {"do": "get", "blob": name}):
        fields, data = call(request, b"")
        if digest is None or fields is INTACT or digest_of(data) == digest:
            return data
    raise CopyError(DAMAGED, "a stored part does not match its checksum")

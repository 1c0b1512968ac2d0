"""Reading a tree that several holders have, such as a data set. Each blob comes from the first that has it intact."""

import errno
import hashlib
from collections.abc import Iterable, Mapping

from flurm.util.file_copy.operations import Fields, Message
from flurm.util.tree_copy import blobs, listing
from flurm.util.tree_copy.calls import Call, CopyError


def digest_of(pages: Iterable[str]) -> str:
    """Return the digest of a tree with this listing."""
    return hashlib.sha256(" ".join(pages).encode()).hexdigest()[:24]


def connect(calls: Mapping[str, Call], digest: str) -> tuple[Call, listing.Head]:
    """Return a thread-safe `Call` for the blobs of a tree, and its head. `calls` has the holders by name.

    Both raise CopyError, with DAMAGED if every holder has answered that, and otherwise with EHOSTUNREACH.
    """
    errors: dict[str, CopyError] = {}
    for holder, call in calls.items():
        try:
            if digest_of((head := listing.read_head(call)).pages) == digest:
                return _from_any({holder: call, **calls}), head
            errors[holder] = CopyError(errno.ENODATA, "its copy is incomplete")
        except CopyError as error:
            errors[holder] = error
    raise _combine(errors)


def _from_any(calls: Mapping[str, Call]) -> Call:
    unreachable: set[str] = set()

    def get(request: Fields, data: bytes) -> Message:
        errors: dict[str, CopyError] = {}
        for holder in sorted(calls, key=unreachable.__contains__):
            try:
                return blobs.INTACT, blobs.fetch(calls[holder], request["blob"])
            except CopyError as error:
                errors[holder] = error
                if error.number != blobs.DAMAGED:
                    unreachable.add(holder)
        raise _combine(errors)

    return get


def _combine(errors: Mapping[str, CopyError]) -> CopyError:
    numbers = {error.number for error in errors.values()} - {errno.ENOENT}  # That is a node without such a copy.
    text = "; ".join(str(error) if holder in str(error) else f"{holder}: {error}" for holder, error in errors.items())
    number = blobs.DAMAGED if numbers == {blobs.DAMAGED} else errno.EHOSTUNREACH
    return CopyError(number, text or "no node has it any longer")

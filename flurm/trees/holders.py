"""A tree that several holders have. Each blob comes from the first that has it intact."""

import errno
import hashlib
import time
from collections.abc import Iterable, Mapping
from typing import Any

from flurm.trees import blobs, listing
from flurm.trees.calls import Call, CopyError
from flurm.trees.listing import Head
from flurm.trees.messages import Commit, GetHead, Put


def digest_of(pages: Iterable[str]) -> str:
    """Return the digest of a tree with this listing."""
    return hashlib.sha256(" ".join(pages).encode()).hexdigest()[:24]


def connect(calls: Mapping[str, Call], digest: str) -> tuple[Call, Head]:
    """Return a thread-safe `Call` for the blobs of a tree, and its head. `calls` has the holders by name.

    Both raise CopyError, with DAMAGED if every holder has answered that, and otherwise with EHOSTUNREACH.
    """
    errors: dict[str, CopyError] = {}
    for holder, call in calls.items():
        try:
            if digest_of((head := call(GetHead())).pages) == digest:
                return _from_any({holder: call, **calls}), head
            errors[holder] = CopyError(errno.ENODATA, "its copy is incomplete")
        except CopyError as error:
            errors[holder] = error
    raise _combine(errors)


def mirror(source: Call, head: Head, target: Call) -> Head:
    """Give an opened copy the generations of another, which has this head. Raises CopyError."""
    for pages, made_s in ((head.pages, head.made_s), (head.remains, head.updated_s)):
        if pages is not None:
            supply(source, pages, target)
            result = target(Commit(pages, head.epoch, head.labels, time.time() - made_s, pages is head.pages))
    return result


def supply(source: Call, pages: Iterable[str], target: Call) -> None:
    """Give a copy the blobs that it lacks of some pages. `source` must be thread-safe. Raises CopyError."""
    for page in pages:
        names = blobs.find_missing(target, [*listing.blobs_of_page(blobs.fetch(source, page)), page])
        for name, content in zip(names, blobs.fetch_all(source, names), strict=True):
            target(Put(name, content))


def _from_any(calls: Mapping[str, Call]) -> Call:
    unreachable: set[str] = set()

    def get(request: Any, /) -> Any:
        errors: dict[str, CopyError] = {}
        for holder in sorted(calls, key=unreachable.__contains__):
            try:
                return blobs.CheckedBlob(blobs.fetch(calls[holder], request.blob))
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

"""Recover the files of a copy or a data set without FLURM: python3 recover_copy.py COPY NEW_DIRECTORY.

The program trusts the paths and the content, so run it unprivileged, on a duplicate of the copy.
docs/internals/storage-formats.md describes the format.
"""

import json
import sys
from pathlib import Path

BLOB_BYTES = 4 << 20

copy, top = map(Path, sys.argv[1:])
for page in json.loads((copy / "head").read_bytes())["pages"]:
    entries = json.loads((copy / "blobs" / page).read_bytes().splitlines()[1])
    for kind, path, mode, _, size, _, _, target, blobs, offset, _ in entries:
        if kind == "d":
            (top / path).mkdir()
        elif kind == "l":
            (top / path).symlink_to(target)
        elif kind in ("f", "g"):
            if size > BLOB_BYTES and len(blobs) == 1:
                blobs = [f"{blobs[0]}.{start // BLOB_BYTES}" for start in range(0, size, BLOB_BYTES)]
            with (top / path).open("xb") as file:
                for blob in blobs:
                    file.write((copy / "blobs" / blob).read_bytes()[offset : offset + size])
            (top / path).chmod(mode)

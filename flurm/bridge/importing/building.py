"""A cluster while it is put together, and what is to be told of it."""

from __future__ import annotations

import hashlib

from flurm.bridge.importing.answers import Note
from flurm.core.records.cluster import Cluster

__all__ = ["Building"]


class Building:
    """What becomes an `Imported`, which says what each field is."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.blobs: dict[str, bytes] = {}
        self.taken: list[str] = []
        self.differs: list[Note] = []
        self.left: list[Note] = []
        self.told_in_part = 0

    def keep(self, content: bytes) -> str:
        """The digest by which a script or an environment is found from now on."""
        digest = hashlib.sha256(content).hexdigest()
        self.blobs[digest] = content
        return digest

"""The mutable state of an import in progress."""

import hashlib

from flurm.core.records.cluster import Cluster
from flurm.migrate.convert.snapshot import ImportNote


class ImportBuilder:
    """The FLURM cluster being built from slurmctld's state, with job scripts and the import report.

    `ImportResult` documents the fields.
    """

    def __init__(self, cluster: Cluster) -> None:
        """Start an import from slurmctld on the configured `cluster`, with no scripts and an empty report."""
        self.cluster = cluster
        self.blobs: dict[str, bytes] = {}
        self.runtime_changes: list[str] = []
        self.differences: list[ImportNote] = []
        self.skipped: list[ImportNote] = []
        self.partial_job_count = 0

    def add_blob(self, content: bytes) -> str:
        """Store a script or environment and return its digest."""
        digest = hashlib.sha256(content).hexdigest()
        self.blobs[digest] = content
        return digest

"""The records of an upgrade of all hosts with one package (`flurm.core.nodes.rollout`)."""

import enum

from immutables import Map

from flurm.core.records.record import Record


class Package(Record, frozen=True):
    """A wheel or source distribution of FLURM. Its content is the blobs `chunks`, and its SHA-256 is `digest`."""

    filename: str
    digest: str
    chunks: tuple[str, ...]

    @property
    def release(self) -> str:
        """The version of the release, with a suffix that tells two builds of one version apart."""
        return f"{self.filename.removesuffix('.tar.gz').split('-')[1]}+{self.digest[:8]}"


class Stage(enum.Enum):
    """How far a host has got."""

    INSTALLING = "installing"
    INSTALLED = "installed"
    SWITCHING = "switching"
    RUNNING = "running"


class HostProgress(Record, frozen=True):
    """A host's stage, and the error with which that stage has failed, if any."""

    stage: Stage = Stage.INSTALLING
    error: str = ""

    @property
    def is_finished(self) -> bool:
        """Whether the other hosts need not wait for this one."""
        return self.stage is Stage.RUNNING or bool(self.error)


class Rollout(Record, frozen=True):
    """An upgrade of all hosts to `package`, or the rollback of one."""

    id: str
    package: Package | None
    """In a rollback, None means that each host returns to the release that it ran before."""
    timeout_s: float
    """The time in which each daemon must become healthy."""
    start_version: int
    """The state machine version at the start. A newer one rules out a rollback."""
    previous: Package | None = None
    """The package of the upgrade before this one, if the cluster still ran it."""
    undoes: str = ""
    """In a rollback, the release that the hosts give up."""
    failure: str = ""
    """In an automatic rollback, its cause."""
    hosts: Map[str, HostProgress] = Map()
    """The hosts that have answered, by ID."""
    is_done: bool = False
    """Whether the hosts that were up have finished. The others catch up when they return."""

    @property
    def blob_digests(self) -> tuple[str, ...]:
        """The blobs that the controllers must keep."""
        return tuple(chunk for package in (self.package, self.previous) if package for chunk in package.chunks)

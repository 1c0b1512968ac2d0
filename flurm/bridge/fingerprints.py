"""The configuration fingerprint, which detects edits to the files since the cluster was last configured.

A fingerprint is stored as fields joined by slashes. Releases 13b9d49 and 95a7e4d2 wrote three fields: the generation,
the shared digest and the release. In every release the generation comes first and the release last.
"""

import hashlib
import zlib
from typing import NamedTuple

import msgspec

from flurm import __version__
from flurm.bridge.released_fields import as_encoded_by_version_2
from flurm.config import shared_digest
from flurm.config.records import Config, NodeConfig, PartitionConfig
from flurm.core.commands import Configure
from flurm.core.nodes.config_changes import OLD_DEFAULT_TIME_MIN
from flurm.core.records import encoding
from flurm.core.records.cluster import Settings
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.power import SuspendExclusions


class Fingerprint(NamedTuple):
    """The digests of a configuration, used to detect edits since the cluster was last configured.

    Only `generation` and `portable` are computed identically by all FLURM releases.
    """

    generation: str
    """The state machine discards run-time changes when this field changes. It starts as a copy of `portable`."""
    portable: str
    """See `portable_digest`."""
    definitions: str = ""
    """A digest of everything that `scontrol` can override: nodes, partitions and power saving exclusions.

    Like the next two, it omits detected hardware (`flurm.bridge.detected_hardware`).
    """
    settings: str = ""
    shared: str = ""
    """A digest of the remaining keys that all controllers must agree on."""
    release: str = ""

    @classmethod
    def parse(cls, text: str) -> Fingerprint:
        """Parse a configuration fingerprint stored by any FLURM release."""
        fields = text.split("/")
        return cls(*fields) if len(fields) == len(cls._fields) else cls(fields[0], fields[0], release=fields[-1])

    def __str__(self) -> str:
        """Return the stored form of the configuration fingerprint: its fields joined by slashes."""
        return "/".join(self)

    @property
    def is_from_first_release(self) -> bool:
        """Whether FLURM's first release (13b9d49) wrote this configuration fingerprint.

        Later releases append a checksum to their version.
        """
        return "+" not in self.release


def compute_fingerprint(command: Configure, config: Config) -> Fingerprint:
    """Compute the fingerprint of a configuration and the command that was built from it."""
    settings = command.settings
    portable = portable_digest(settings, config)
    definitions = _digest(
        (command.nodes, command.partitions, settings.power.exclusions if settings.power else SuspendExclusions())
    )
    return Fingerprint(portable, portable, definitions, _digest(settings), shared_digest(config), _release_id())


def portable_digest(settings: Settings, config: Config, never_omitted: tuple[str, ...] = ()) -> str:
    """Hash the settings, nodes and partitions exactly as FLURM release 95a7e4d2 does.

    Every field added since is ignored. The result must never change: a leader of that release discards run-time changes
    if it computes another value.
    """
    partitions = tuple(_with_old_default_time(config, partition) for partition in config.partitions)
    v2_fields = as_encoded_by_version_2((settings, config.nodes, partitions), never_omitted)
    return hashlib.sha256(msgspec.json.encode(v2_fields)).hexdigest()


def has_portable_digest(settings: Settings, config: Config, digest: str) -> bool:
    """Return whether `digest` is the portable digest of this configuration, as any version of Python computed it.

    The encoder omits a field that holds the very same object as its default. Python shares the integers from 257 to
    1,024 only since 3.15, so two defaults used to be part of the digest.
    """
    variants = ((), ("max_array_size", "min_job_age_s"))
    return any(portable_digest(settings, config, never_omitted) == digest for never_omitted in variants)


def _with_old_default_time(config: Config, partition: PartitionConfig) -> PartitionConfig:
    """Return a partition as releases up to 0.3.0 read it, so that the upgrade does not count as an edit."""
    if partition.name not in config.partitions_without_default_time:
        return partition
    limits = (limit for limit in (OLD_DEFAULT_TIME_MIN, partition.max_time) if limit is not None)
    return msgspec.structs.replace(partition, default_time=min(limits))


def is_same_config(fingerprint: str, other: str) -> bool | None:
    """Return whether two fingerprints describe the same configuration, or None if their releases differ."""
    fields, other_fields = fingerprint.split("/"), other.split("/")
    return fields[2:] == other_fields[2:] if fields[-1] == other_fields[-1] else None


def _digest(value: object) -> str:
    """Return a deterministic hash of configuration records: the first 32 hex digits of a SHA-256."""
    return hashlib.sha256(encoding.make_encoder().encode(_to_nested_lists(value))).hexdigest()[:32]


def _to_nested_lists(value: object) -> object:
    """Convert records to nested lists that include every field.

    The encoder alone is not deterministic: it omits a default only if the field holds the very same object.
    """
    if isinstance(value, msgspec.Struct):
        value = msgspec.structs.astuple(value)
    return [_to_nested_lists(item) for item in value] if isinstance(value, tuple) else value


def _release_id() -> str:
    """Return the FLURM version plus a checksum of the configuration records' field names.

    Code that stores other fields thus counts as another release, whatever its version.
    """
    records = (Settings, Node, Partition, Config, NodeConfig, PartitionConfig)
    names = " ".join(name for record in records for name in record.__struct_encode_fields__)
    return f"{__version__}+{zlib.crc32(names.encode()):x}"

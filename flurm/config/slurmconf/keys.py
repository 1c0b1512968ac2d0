"""Definitions of configuration keys, record types and file grammars.

Each key has one table row that determines its parsing, its field in `scontrol show config`, its presence in the
generated slurm.conf, and its entry in `flurm check-config` and docs/reference/slurm-conf.md.

The rows are in cluster_keys.py and other_keys.py (cluster-wide keys), record_keys.py (nodes, partitions and other
records), parameters.py and ignored_options.py (options within a value) and companions.py (gres.conf and other files).
"""

from enum import Enum

import msgspec

from flurm.config.slurmconf.value_types import ValueType

RELEASES = ("22.05", "23.02", "23.11", "24.05", "24.11", "25.05", "25.11", "26.05")


def is_before(release: str, other: str) -> bool:
    """Return whether Slurm release `release` is older than `other`."""
    return RELEASES.index(release) < RELEASES.index(other)


class Support(Enum):
    """How FLURM treats a Slurm configuration key: supported, accepted without effect, or different."""

    SUPPORTED = "acts"
    NO_EFFECT = "accepted"
    DIFFERS = "differs"


class ExportPolicy(Enum):
    """When a key appears in the slurm.conf generated for clients. Node daemons get all configured keys."""

    IF_SET = "written for clients if the site's slurm.conf sets it"
    ALWAYS = "always written for clients, with its effective value"
    NEVER = "never written for clients, because it is unneeded or private"


class Since(msgspec.Struct, frozen=True):
    """A default that changes from `before` to `after` in a Slurm release."""

    before: object
    release: str
    after: object

    def at(self, release: str) -> object:
        """Return the configuration key's default in the given Slurm release."""
        return self.before if is_before(release, self.release) else self.after


def old_default(plugin: str, release: str = "23.11") -> Since:
    """Return a default that is `plugin` before `release` and unset from that release on."""
    return Since(plugin, release, None)


class Key(msgspec.Struct, frozen=True):
    """The definition of one key in a Slurm configuration file.

    Attributes:
        name: The name in Slurm's spelling.
        kind: How the value is parsed, formatted and encoded.
        field: The field in Slurm's configuration record, or "" if the key has none of its own.
        default: The default as it would be written in the file, or a `Since`.
        setting: The attribute of `Config`, `NodeConfig` or `PartitionConfig` that the key sets.
        state: FLURM's support for the key.
        note: An explanation of `state`.
        export: When the key is written to the clients' slurm.conf.
        compatible: The lowercase values for which FLURM behaves like Slurm.
        restart: Whether a change needs a controller restart, for keys without a flurm.toml equivalent.
        since: The first release that has the key, or "" for no bound.
        until: The last release that has the key, or "" for no bound.
        repeated: Whether all occurrences count, not only the last.
        prefix: An optional plugin prefix such as "auth/". With "switch/none", it is optional only for that plugin.
    """

    name: str
    kind: ValueType
    field: str = ""
    default: object = None
    setting: str = ""
    state: Support = Support.NO_EFFECT
    note: str = ""
    export: ExportPolicy = ExportPolicy.IF_SET
    compatible: tuple[str, ...] = ()
    restart: bool = False
    since: str = ""
    until: str = ""
    repeated: bool = False
    prefix: str = ""

    def qualify_plugins(self, text: str) -> str:
        """Add omitted prefixes to the plugin names in a value, as the rest of FLURM and Slurm 22.05 require."""
        if not self.prefix:
            return text
        family, _, only = self.prefix.partition("/")
        names = text.split(",")
        return ",".join(f"{family}/{n}" if n and "/" not in n and only in ("", n.lower()) else n for n in names)

    def default_in(self, release: str) -> str | None:
        """Return the key's default text in a Slurm release, or None if it has no default."""
        default = self.default
        while isinstance(default, Since):
            default = default.at(release)
        return None if default is None else str(default)


def key_group(state: Support, note: str, *keys: Key) -> tuple[Key, ...]:
    """Return `keys` with the same support status and note set on each."""
    return tuple(msgspec.structs.replace(key, state=state, note=note) for key in keys)


class RecordKind:
    """The grammar of a record: a line that starts with a key such as NodeName and has further keys."""

    def __init__(self, name: str, keys: tuple[Key, ...], *, has_defaults: bool = False) -> None:
        """Define a kind of configuration line that starts with the key `name` and may continue with `keys`.

        With `has_defaults`, a line such as NodeName=DEFAULT sets defaults for the later ones.
        """
        self.name, self.keys, self.has_defaults = name, keys, has_defaults
        self._by_lower = {key.name.lower(): key for key in keys}

    def key(self, name: str) -> Key | None:
        """Look up a key of this kind of configuration line, ignoring case. Return None if it is unknown."""
        return self._by_lower.get(name.lower())

    def names(self) -> list[str]:
        """Return the keys allowed on this kind of configuration line, in Slurm's spelling."""
        return [key.name for key in self.keys]


class Grammar:
    """The top-level keys and record types of a configuration file.

    Each top-level key needs its own line, except that other keys may follow the key `leader`.
    """

    def __init__(
        self, file: str, keys: tuple[Key, ...], records: tuple[RecordKind, ...] = (), *, leader: str = ""
    ) -> None:
        """Define the Slurm configuration file named `file` by its top-level keys and record types.

        A record is a line with several keys, such as NodeName. `leader` names the one top-level key that others may
        follow on the same line.
        """
        self.file, self.keys, self.leading_key = file, keys, leader
        self.records = {entry.name: entry for entry in records}
        self._by_lower = {entry.name.lower(): entry for entry in keys}
        self._records_by_lower = {entry.name.lower(): entry for entry in records}

    def key(self, name: str) -> Key | None:
        """Look up a configuration file's top-level key, ignoring case. Return None if it is unknown."""
        return self._by_lower.get(name.lower())

    def record(self, name: str) -> RecordKind | None:
        """Return the grammar of lines that start with a record key such as NodeName, or None for others."""
        return self._records_by_lower.get(name.lower())

    def names(self) -> list[str]:
        """Return the names of all keys that can start a line of the configuration file."""
        return [*(key.name for key in self.keys), *self.records]

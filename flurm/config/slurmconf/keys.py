"""What a row of the tables says of a key, and what a grammar is: the keys of a file, and the records that lines open.

A key has one row, and everything else is derived from it: how its text is read, what `scontrol show config` is sent,
what a slurm.conf for clients says, what `flurm check-config` and docs/reference/slurm-conf.md tell. The rows are in
cluster_keys.py and other_keys.py (slurm.conf, but for records), record_keys.py (its records), parameters.py (words
inside the value of a key) and companions.py (gres.conf, topology.conf ...).
"""

from enum import Enum

import msgspec

from flurm.config.slurmconf.kinds import Kind

RELEASES = ("22.05", "23.02", "23.11", "24.05", "24.11", "25.05", "25.11", "26.05")


def is_before(release: str, other: str) -> bool:
    """Whether a release is older than another."""
    return RELEASES.index(release) < RELEASES.index(other)


class State(Enum):
    """What FLURM makes of a key; one outside the tables is refused."""

    ACTS = "acts"
    ACCEPTED = "accepted"
    DIFFERS = "differs"


class Told(Enum):
    """Whether a slurm.conf that FLURM writes for clients has a key. One for node daemons has all that are given."""

    IF_GIVEN = "written for clients if the site's slurm.conf sets it"
    ALWAYS = "always written for clients, with its effective value"
    NEVER = "never written for clients, because it is unneeded or private"


class Since(msgspec.Struct, frozen=True):
    """A default that changed: before it was one thing, from the given release on it is another."""

    before: object
    release: str
    after: object

    def at(self, release: str) -> object:
        """Return the value in release."""
        return self.before if is_before(release, self.release) else self.after


def was(plugin: str, release: str = "23.11") -> Since:
    """The default of a plugin that used to be named and is left out from a release on."""
    return Since(plugin, release, None)


class Key(msgspec.Struct, frozen=True):
    """One key.

    name: as Slurm spells it; kind: how its text is read and written; field: its place in Slurm's configuration record,
    empty where it has none of its own; default: what a file would say to have what holds without the key, or a Since;
    sets: the setting that it sets, an attribute of Config, NodeConfig or PartitionConfig; state: what FLURM makes of
    it, and note: why, or how; told: whether clients are told; same: values, in lower case, under which nothing differs;
    restart: whether a change takes a restart of the controller, where flurm.toml has no key that says so; since and
    until: the first and the last release that knows it, "" where all do; repeated: every line of it counts;
    short: the kind of its plugins, "auth/", where they may be named without it; "switch/none" where only that one may.
    """

    name: str
    kind: Kind
    field: str = ""
    default: object = None
    sets: str = ""
    state: State = State.ACCEPTED
    note: str = ""
    told: Told = Told.IF_GIVEN
    same: tuple[str, ...] = ()
    restart: bool = False
    since: str = ""
    until: str = ""
    repeated: bool = False
    short: str = ""

    def in_full(self, text: str) -> str:
        """A value with its plugins named in full, which is all that the rest of FLURM and Slurm 22.05 know."""
        if not self.short:
            return text
        folder, _, only = self.short.partition("/")
        names = text.split(",")
        return ",".join(f"{folder}/{n}" if n and "/" not in n and only in ("", n.lower()) else n for n in names)

    def default_in(self, release: str) -> str | None:
        """The text that stands for the key in a release where no file has it; None where there is none."""
        found = self.default
        while isinstance(found, Since):
            found = found.at(release)
        return None if found is None else str(found)


def block(state: State, note: str, *keys: Key) -> tuple[Key, ...]:
    """Keys of which FLURM makes the same."""
    return tuple(msgspec.structs.replace(each, state=state, note=note) for each in keys)


class RecordKind:
    """A line that opens with `name` and holds further keys."""

    def __init__(self, name: str, keys: tuple[Key, ...], *, has_defaults: bool = False) -> None:
        self.name, self.keys, self.has_defaults = name, keys, has_defaults
        self._by_lower = {each.name.lower(): each for each in keys}

    def key(self, name: str) -> Key | None:
        """Return the key of that name in any case, None where there is none."""
        return self._by_lower.get(name.lower())

    def names(self) -> list[str]:
        """Return the names of the keys, as Slurm spells them."""
        return [each.name for each in self.keys]


class Grammar:
    """The keys of a file and the records in it. Each key has a line of its own, but others may follow the `leader`."""

    def __init__(
        self, file: str, keys: tuple[Key, ...], records: tuple[RecordKind, ...] = (), *, leader: str = ""
    ) -> None:
        self.file, self.keys, self.leader = file, keys, leader
        self.records = {each.name: each for each in records}
        self._by_lower = {each.name.lower(): each for each in keys}
        self._records_by_lower = {each.name.lower(): each for each in records}

    def key(self, name: str) -> Key | None:
        """Return the key of that name in any case, None where there is none."""
        return self._by_lower.get(name.lower())

    def record(self, name: str) -> RecordKind | None:
        """Return the record that a line with this key opens, None where it opens none."""
        return self._records_by_lower.get(name.lower())

    def names(self) -> list[str]:
        """Return the names of all keys that a line may begin with."""
        return [*(each.name for each in self.keys), *self.records]

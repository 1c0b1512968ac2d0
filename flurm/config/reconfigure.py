"""What a new configuration changes in a running controller, what only a restart brings about, and what the controllers
of one cluster must have in common."""

import hashlib
from pathlib import Path

import msgspec

from flurm.config.burst_buffer import terms_file
from flurm.config.errors import ConfigError
from flurm.config.reading import RESTART_SETTINGS
from flurm.config.records import Config
from flurm.config.site_settings import SiteSettings
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.lexer import Lexer
from flurm.config.topology import FILE as TOPOLOGY_CONF

_SILENT = frozenset({"source", "warnings", *SiteSettings.__struct_fields__}) - RESTART_SETTINGS
"""Told by no change of their own: settings that follow from the texts in `slurm` change with those."""
_OWN_KEYS = RESTART_SETTINGS | _SILENT | {"slurm_conf", "log_level", "slurm", "cgroup"}
"""May differ from one controller of a cluster to the next, or count from the next restart on. Of `slurm` see below."""


class Change(msgspec.Struct, frozen=True):
    """One key whose value differs; for nodes and partitions the key carries the name, "nodes.n1"."""

    key: str
    old: object
    new: object
    needs_restart: bool


def validate_for_reconfigure(old: Config, new: Config) -> list[Change]:
    """Return what new changes against old, in the order of the keys; nothing where both say the same."""
    changes: list[Change] = []
    old = _with_heartbeat_of(new, old)
    for key in Config.__struct_fields__:
        before, after = getattr(old, key), getattr(new, key)
        if key in _SILENT or before == after:
            continue
        if key in ("nodes", "partitions"):
            changes += _members(key, before, after)
        else:
            changes.append(Change(key, before, after, key in RESTART_SETTINGS))
    return changes


def awaiting_restart(running: Config, read: Config) -> list[str]:
    """Return the keys that the files have otherwise than a running controller, and that take a restart."""
    return [change.key for change in validate_for_reconfigure(running, read) if change.needs_restart]


def in_force(old: Config, new: Config) -> Config:
    """Return what holds in a running controller once new has been read: what takes a restart stays as it was."""
    old = _with_heartbeat_of(new, old)
    kept = {key: getattr(old, key) for key in RESTART_SETTINGS if getattr(old, key) != getattr(new, key)}
    if not kept:
        return new
    texts = dict(new.slurm)
    for key in SLURM_CONF.keys:
        if key.sets in kept:
            texts.pop(key.name, None)
            texts |= {key.name: old.slurm[key.name]} if key.name in old.slurm else {}
    return msgspec.structs.replace(new, **kept, slurm=texts)


def shared_digest(config: Config) -> str:
    """A hash of what all controllers of a cluster must say alike; nodes and partitions, which the cluster's state has
    of its own, are not in it."""
    keys = [key for key in Config.__struct_fields__ if key not in _OWN_KEYS and key not in ("nodes", "partitions")]
    data = msgspec.json.encode({key: getattr(config, key) for key in keys}, order="deterministic")
    texts = msgspec.json.encode(config.slurm, order="deterministic")
    return hashlib.sha256(data + texts).hexdigest()


def check_texts(config: Config) -> None:
    """What controllers have in common goes into the log, which holds Unicode only. Raises ConfigError."""
    try:
        shared_digest(config)
        msgspec.json.encode((config.nodes, config.partitions))
    except UnicodeEncodeError as error:
        found = error.object.encode(errors="surrogateescape").decode(errors="backslashreplace")
        file = config.slurm_conf or config.source or "defaults"
        raise ConfigError(f"expected values in UTF-8, found {found}", file=file) from None


def changed_s(config: Config) -> int:
    """When the newest of the files that this configuration was read from was written, in seconds; 0 without a file."""
    paths = [each for each in (config.source, config.slurm_conf) if each is not None]
    paths += [str(terms_file(config))] if config.burst_buffer_type else []
    if config.slurm_conf is not None:
        lexer = Lexer()
        for _ in lexer.lines(config.slurm_conf):
            pass
        paths += [*lexer.included, str(Path(config.slurm_conf).with_name(TOPOLOGY_CONF))]
    return max((int(Path(each).stat().st_mtime) for each in paths if Path(each).exists()), default=0)


def _with_heartbeat_of(new: Config, old: Config) -> Config:
    """That of the node daemon follows from the cluster's, and unlike the rest of its table takes no restart."""
    slurmd = msgspec.structs.replace(old.slurmd, heartbeat_interval=new.slurmd.heartbeat_interval)
    return msgspec.structs.replace(old, slurmd=slurmd)


def _members(key: str, before: tuple, after: tuple) -> list[Change]:
    old, new = ({each.name: each for each in every} for every in (before, after))
    names = dict.fromkeys([*old, *new])
    return [
        Change(f"{key}.{name}", old.get(name), new.get(name), False) for name in names if old.get(name) != new.get(name)
    ]


def check_not_emptied(config: Config) -> None:
    """A full disk or a failed copy leaves an empty file, which says: a cluster of one machine. Raises ConfigError."""
    if config.source and Path(config.source).is_file() and not Path(config.source).stat().st_size:
        raise ConfigError(
            "the file is empty, possibly after a failed copy; to use the defaults for all settings, put a [flurm] "
            "line in it",
            file=config.source,
        )

"""The Flags setting of gres.conf: its values, their inheritance, and the cases in which they have no effect."""

from collections.abc import Iterator

from msgspec.structs import replace

from flurm.config.slurmconf.parser import Setting
from flurm.core.records.gres import GPU, SHARED_GRES
from flurm.slurm.gres_device import ENV_FLAGS, GresDevice

INHERITED_FLAGS = ENV_FLAGS | {"env_uuid"}
"""The flags that pass to later lines, and from a GPU to its shards and MPS."""
_SHARING_FLAGS = frozenset({"one_sharing", "all_sharing"})
_FLAGS = INHERITED_FLAGS | _SHARING_FLAGS | {"countonly", "explicit"}


def parse_flags(setting: Setting | None) -> tuple[str, ...]:
    """Return the flags of a gres.conf line in lower case. Raises ConfigError."""
    if setting is None:
        return ()
    flags = tuple(filter(None, setting.value.lower().split(",")))
    if not _FLAGS.issuperset(flags):
        raise setting.error(f"expected one or more of {', '.join(sorted(_FLAGS))}")
    if _SHARING_FLAGS.issubset(flags):
        raise setting.error("expected either one_sharing or all_sharing")
    return flags


def merge_flags(defaults: tuple[str, ...], flags: tuple[str, ...]) -> tuple[str, ...]:
    """Combine two lists of flags. If `flags` selects environment variables, those of `defaults` are dropped."""
    kept = (flag for flag in defaults if flag not in ENV_FLAGS or ENV_FLAGS.isdisjoint(flags))
    return tuple(dict.fromkeys((*kept, *flags)))


def inherit_env_flags(devices: list[GresDevice]) -> Iterator[GresDevice]:
    """Yield each device with the environment flags of the previous one that has the same name and type."""
    previous: dict[tuple[str, str], tuple[str, ...]] = {}
    for device in devices:
        flags = merge_flags(previous.get((device.name, device.type), ()), device.flags)
        previous[device.name, device.type] = tuple(flag for flag in flags if flag in INHERITED_FLAGS)
        yield replace(device, flags=flags)


def ineffective_flags(name: str, flags: set[str], *, has_uuids: bool) -> Iterator[str]:
    """Yield the consequence of each flag that has no effect on a line for the GRES `name`."""
    if flags & _SHARING_FLAGS and name not in SHARED_GRES:
        yield "one_sharing and all_sharing have no effect here; they apply only to mps and shard"
    if flags & INHERITED_FLAGS and name not in (GPU, *SHARED_GRES):
        yield "environment flags have no effect here; they apply only to gpu, mps and shard"
    elif "env_uuid" in flags and not has_uuids:
        yield "env_uuid needs AutoDetect=nvml, nvidia, rsmi or full; jobs get device numbers instead of UUIDs"
    if "no_gpu_env" in flags and len(flags & ENV_FLAGS) > 1:
        yield "flurmd ignores no_gpu_env beside other environment flags, and slurmd does not start"

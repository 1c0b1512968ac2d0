"""The configuration record that `scontrol show config` prints and that clients read at startup.

`flurm.config.show` supplies the value of each field. This module converts them to the wire record.
"""

from collections.abc import Mapping
from functools import cache
from typing import Any

from flurm.config.records import Config
from flurm.config.show import config_fields
from protocol import versions
from protocol.layout import iter_fields, resolve_layout
from protocol.messages import BuildInfoResponse, ConfigKeyPair, ConfigPluginParams, JobDefaults
from protocol.schema import u8, u16, u32, u64


def build_info(config: Config, version: int, now_s: int, *, started_s: int, next_job_id: int) -> BuildInfoResponse:
    """Build the RESPONSE_BUILD_INFO record for a client of `version`."""
    fields = config_fields(
        config, versions.name(version), now_s=now_s, boot_time_s=started_s, next_job_id=next_job_id
    )  # fmt: skip
    for singular, plural in _PROGRAMS:
        if isinstance(fields.get(singular), list):
            fields[plural] = fields.pop(singular)
    if defaults := fields.get("job_defaults_list"):
        fields["job_defaults_list"] = [JobDefaults(**entry) for entry in defaults]
    record = BuildInfoResponse()
    for name in record.__struct_fields__:
        if name in fields:
            setattr(record, name, _wire_value(fields[name]))
    for name, largest in _largest_values(version):
        if (getattr(record, name) or 0) > largest:  # One oversized setting must not fail the whole response.
            setattr(record, name, largest)
    return record


@cache
def _largest_values(version: int) -> list[tuple[str, int]]:
    """Return (name, largest value) for each unsigned field of the response in a protocol version."""
    fields = iter_fields(resolve_layout(BuildInfoResponse, version))
    return [(field.name, (1 << 8 * field.type.width) - 1) for field in fields if field.type in (u8, u16, u32, u64)]


_PROGRAMS = (
    ("prolog", "prologs"),
    ("epilog", "epilogs"),
    ("prolog_slurmctld", "prologs_slurmctld"),
    ("epilog_slurmctld", "epilogs_slurmctld"),
)


def _wire_value(value: Any) -> Any:
    """Convert a `scontrol show config` value to its form in RESPONSE_BUILD_INFO.

    Key-value lists and plugin parameters become records. Other values are unchanged.
    """
    if not isinstance(value, Mapping):
        return value
    if "params" in value:
        params = value["params"]
        return None if params is None else [ConfigPluginParams(name, _key_pairs(pairs)) for name, pairs in params]
    return _key_pairs(value["pairs"])


def _key_pairs(pairs: Any) -> list[ConfigKeyPair] | None:
    """Convert (key, value) tuples to `scontrol show config` records. None stays None."""
    return None if pairs is None else [ConfigKeyPair(key, text) for key, text in pairs]

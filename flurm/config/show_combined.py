"""The `scontrol show config` fields that do not correspond to exactly one setting.

Each helper returns the fields of one topic by name, and `combined_fields` merges them.
"""

import pwd
import re
from collections.abc import Mapping
from functools import reduce
from operator import or_
from typing import Any

import flurm.config.option_codes as f
import flurm.config.show_cgroup as show_cgroup
from flurm.config.accounting import tracked_tres
from flurm.config.munge_key import SYSTEM_SOCKET, munge_socket_path
from flurm.config.records import Config
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.keys import is_before
from flurm.config.slurmconf.value_types import parse_option_set, parse_yes_no
from protocol.constants import SLURMDBD_PORT
from protocol.field_constants import HealthCheckState

CPU_GOVERNORS = 2256535552
"""OnDemand, Performance and UserSpace: the governors that Slurm allows jobs to request by default."""


def combined_fields(config: Config, key_fields: Mapping[str, Any], release: str) -> dict[str, Any]:
    """Return the `scontrol show config` fields that derive from several settings or from none.

    `key_fields` holds the fields that map directly to one slurm.conf key.
    """
    return {
        **_NOT_CONFIGURED,
        **_controller_fields(config),
        **_accounting_fields(config, key_fields),
        **_auth_fields(config),
        **_limit_fields(config, release),
        **_process_tracking_fields(config, key_fields, release),
        **_health_check_fields(config, release),
        "conf_flags": _conf_flags(config),
    }


_NOT_CONFIGURED: dict[str, Any] = {
    "cpu_freq_def": f.NO_VAL, "cpu_freq_govs": CPU_GOVERNORS, "node_prefix": None,
    "acct_gather_conf": {"pairs": []}, "ext_sensors_conf": {"pairs": None}, "mpi_conf": {"pairs": None},
    "select_conf_key_pairs": {"pairs": None}, "node_features_conf": {"params": None},
    "slurmctld_plugstack_conf": {"params": None},
}  # fmt: skip


def _controller_fields(config: Config) -> dict[str, Any]:
    """Return the `scontrol show config` fields for controllers, ports, directories and daemon users."""
    controllers, raw = config.all_controllers, config.slurm
    state, spool = ("/var/spool", "/var/spool/slurmd") if config.slurm_conf is not None else ("", "")
    first, last = _parse_port_range(raw.get("SrunPortRange"))
    return {
        "control_machine": [
            entry.name or (config.controller_name if entry.host == config.slurmctld_host else entry.host)
            for entry in controllers
        ],
        "control_addr": [entry.host for entry in controllers],
        "slurmctld_port_count": config.slurmctld_port_count,
        "srun_port_range": first, "srun_port_range__2": last,
        "slurm_conf": config.slurm_conf or config.source or "/etc/slurm/slurm.conf",
        "state_save_location": config.state_save_location or state or config.state_dir,
        "slurmd_spooldir": config.slurmd_spool_dir or spool or config.slurmd.spool_dir,
        "slurm_user_id": uid_or_no_val(config.slurm_user), "slurmd_user_id": uid_or_no_val(config.slurmd_user),
    }  # fmt: skip


def _accounting_fields(config: Config, key_fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `scontrol show config` fields for the tracked TRES and slurmdbd's port and user.

    The standard TRES precede the site's. `key_fields` holds the fields that map directly to one slurm.conf key.
    """
    key = SLURM_CONF.key("AccountingStorageTRES")
    assert key is not None
    names = [*(config.slurm.get(key.name) or "").split(","), *tracked_tres(config)]
    extra = ",".join(dict.fromkeys(filter(None, names))) if config.slurm_conf is None else config.slurm.get(key.name)
    fields: dict[str, Any] = {"accounting_storage_tres": f"{key.default},{extra}" if extra else key.default}
    if (config.slurm.get("AccountingStorageType") or "").endswith("slurmdbd"):
        port = key_fields["accounting_storage_port"] or SLURMDBD_PORT
        fields |= {"accounting_storage_port": port, "accounting_storage_user": "N/A"}
    return fields


def _auth_fields(config: Config) -> dict[str, Any]:
    """Return the AuthInfo and CredType fields of the `scontrol show config` response."""
    socket = munge_socket_path(config)
    auth_info = f"socket={socket}" if config.auth_type == "munge" and socket != SYSTEM_SOCKET else None
    cred_type = config.implied_cred_type or "cred/munge"
    return {"authinfo": config.slurm.get("AuthInfo", auth_info), "cred_type": config.slurm.get("CredType") or cred_type}


def _limit_fields(config: Config, release: str) -> dict[str, Any]:
    """Return the `scontrol show config` limits that share a field or derive from other settings."""
    width = SLURM_CONF.key("TreeWidth")
    assert width is not None
    is_default = "TreeWidth" not in config.slurm and config.tree_width == Config().tree_width
    return {
        "def_mem_per_cpu": encode_memory_limit(config.def_mem_per_cpu, config.def_mem_per_node),
        "max_mem_per_cpu": encode_memory_limit(config.max_mem_per_cpu, config.max_mem_per_node),
        "max_node_cnt": config.max_node_count,
        "tree_width": int(width.default_in(release) or 0) if is_default else config.tree_width,
        "job_defaults_list": _job_defaults(config.slurm),
    }


def encode_memory_limit(per_cpu: int | None, per_node: int | None) -> int:
    """Encode a memory limit as Slurm does: in MiB, with the top bit set if per CPU, or 0 for no limit."""
    return per_cpu | f.MEM_PER_CPU if per_cpu is not None else per_node or 0


def _job_defaults(raw: Mapping[str, str]) -> list[dict[str, int]] | None:
    """Return DefCpuPerGPU and DefMemPerGPU as Slurm's job defaults list, or None if neither is set."""
    kinds = {"DefCpuPerGPU": 1, "DefMemPerGPU": 2}
    defaults = [{"type": kind, "value": int(raw[key])} for key, kind in kinds.items() if raw.get(key, "").isdecimal()]
    return defaults or None


def _health_check_fields(config: Config, release: str) -> dict[str, Any]:
    """Return HealthCheckNodeState in the bit encoding of 25.11 and later, or {} for older releases."""
    if is_before(release, "25.11"):
        return {}
    bits = (HealthCheckState.__members__.get(state.upper(), 0) for state in config.health_check_node_state)
    return {"health_check_node_state": int(reduce(or_, bits, 0))}


def _process_tracking_fields(config: Config, key_fields: Mapping[str, Any], release: str) -> dict[str, Any]:
    """Return the `scontrol show config` fields for cgroups, namespaces and rlimits."""
    raw, fields = config.slurm, dict[str, Any]()
    plugins = [key_fields["proctrack_type"], raw.get("TaskPlugin"), raw.get("JobAcctGatherType")]
    uses_cgroups = any("cgroup" in (plugin or "") for plugin in plugins)
    fields["cgroup_conf"] = {
        "pairs": show_cgroup.format_cgroup_settings(config.cgroup, release) if uses_cgroups else None
    }
    if config.namespace_type:
        fields["namespace_plugin"] = config.namespace_type
    if "PropagateResourceLimitsExcept" in raw and "PropagateResourceLimits" not in raw:
        fields["propagate_rlimits"] = None
    return fields


def _conf_flags(config: Config) -> int:
    """Return the `conf_flags` bit field of `scontrol show config`, which combines boolean settings."""
    raw = config.slurm
    bits = {
        1: config.config_overrides,
        4: config.disable_root_jobs,
        8: _is_yes(raw.get("AllowSpecResourcesUsage")),
        16: config.use_pam,
        32: _is_yes(raw.get("TrackWCKey")),
    }
    options = parse_option_set(raw.get("CommunicationParameters", ""))
    stored = parse_option_set(raw.get("AccountingStoreFlags", ""))
    bits |= {64: "disableipv4" not in options, 128: "enableipv6" in options}
    bits |= {
        2: "job_comment" in stored,
        256: "job_extra" in stored,
        512: "job_script" in stored,
        1024: "job_env" in stored,
        0x10000: "no_stdio" in stored,
    }
    return sum(bit for bit, is_set in bits.items() if is_set)


def _is_yes(text: str | None) -> bool:
    """Parse a slurm.conf boolean, treating an unset value as false."""
    return text is not None and parse_yes_no(text)


def _parse_port_range(text: str | None) -> tuple[int, int]:
    """Parse "first-last", or return (0, 0) if the text is missing or malformed."""
    match = re.fullmatch(r"(\d+)-(\d+)", text or "")
    return (int(match[1]), int(match[2])) if match else (0, 0)


def uid_or_no_val(user: str) -> int:
    """Return the uid for a user name or number, or NO_VAL if this host does not know the name."""
    if user.isdecimal():
        return int(user)
    try:
        return pwd.getpwnam(user).pw_uid
    except KeyError:
        return f.NO_VAL

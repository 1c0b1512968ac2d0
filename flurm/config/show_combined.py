"""Fields of Slurm's configuration record that are made of several settings, or of none.

Each function gives field name -> value for one subject; `combined` gives all of them.
"""

import pwd
import re
from collections.abc import Mapping
from functools import reduce
from operator import or_
from typing import Any

import flurm.config.show_cgroup as show_cgroup
import flurm.config.show_fields as f
from flurm.config.accounting import tracked
from flurm.config.munge_key import SYSTEM_SOCKET, munge_socket_path
from flurm.config.records import Config
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.keys import is_before
from flurm.config.slurmconf.kinds import lower_words, yes_or_no
from protocol.constants import SLURMDBD_PORT
from protocol.field_constants import HealthCheckState

__all__ = ["combined", "memory_limit", "user_id"]

CPU_GOVERNORS = 2256535552
"""OnDemand, Performance and UserSpace: the governors that Slurm lets a job ask for where nothing is configured."""


def combined(config: Config, shown: Mapping[str, Any], release: str) -> dict[str, Any]:
    """Return those fields; shown holds the fields that are a key's own."""
    return {
        **_NOT_CONFIGURED,
        **_controllers(config),
        **_accounting(config, shown),
        **_authentication(config),
        **_limits(config, release),
        **_node_programs(config, release),
        **_health_checks(config, release),
        "conf_flags": _conf_flags(config),
    }


_NOT_CONFIGURED: dict[str, Any] = {
    "cpu_freq_def": f.NO_VAL, "cpu_freq_govs": CPU_GOVERNORS, "node_prefix": None,
    "acct_gather_conf": {"pairs": []}, "ext_sensors_conf": {"pairs": None}, "mpi_conf": {"pairs": None},
    "select_conf_key_pairs": {"pairs": None}, "node_features_conf": {"params": None},
    "slurmctld_plugstack_conf": {"params": None},
}  # fmt: skip


def _controllers(config: Config) -> dict[str, Any]:
    """Who controls the cluster, on which ports, and where it keeps things."""
    every, raw = config.all_controllers, config.slurm
    state, spool = ("/var/spool", "/var/spool/slurmd") if config.slurm_conf is not None else ("", "")
    first, last = _range(raw.get("SrunPortRange"))
    return {
        "control_machine": [
            each.name or (config.controller_name if each.host == config.slurmctld_host else each.host) for each in every
        ],
        "control_addr": [each.host for each in every],
        "slurmctld_port_count": config.slurmctld_port_count,
        "srun_port_range": first, "srun_port_range__2": last,
        "slurm_conf": config.slurm_conf or config.source or "/etc/slurm/slurm.conf",
        "state_save_location": config.state_save_location or state or config.state_dir,
        "slurmd_spooldir": config.slurmd_spool_dir or spool or config.slurmd.spool_dir,
        "slurm_user_id": user_id(config.slurm_user), "slurmd_user_id": user_id(config.slurmd_user),
    }  # fmt: skip


def _accounting(config: Config, shown: Mapping[str, Any]) -> dict[str, Any]:
    """What a site counts beyond the standard resources comes behind them; slurmdbd has a port and no user."""
    key = SLURM_CONF.key("AccountingStorageTRES")
    assert key is not None
    named = [*(config.slurm.get(key.name) or "").split(","), *tracked(config)]
    extra = ",".join(dict.fromkeys(filter(None, named))) if config.slurm_conf is None else config.slurm.get(key.name)
    found: dict[str, Any] = {"accounting_storage_tres": f"{key.default},{extra}" if extra else key.default}
    if (config.slurm.get("AccountingStorageType") or "").endswith("slurmdbd"):
        port = shown["accounting_storage_port"] or SLURMDBD_PORT
        found |= {"accounting_storage_port": port, "accounting_storage_user": "N/A"}
    return found


def _authentication(config: Config) -> dict[str, Any]:
    socket = munge_socket_path(config)
    own = f"socket={socket}" if config.auth_type == "munge" and socket != SYSTEM_SOCKET else None
    usual = config.implied_cred_type or "cred/munge"
    return {"authinfo": config.slurm.get("AuthInfo", own), "cred_type": config.slurm.get("CredType") or usual}


def _limits(config: Config, release: str) -> dict[str, Any]:
    """Limits that are packed together, or follow from others."""
    width = SLURM_CONF.key("TreeWidth")
    assert width is not None
    is_usual = "TreeWidth" not in config.slurm and config.tree_width == Config().tree_width
    return {
        "def_mem_per_cpu": memory_limit(config.def_mem_per_cpu, config.def_mem_per_node),
        "max_mem_per_cpu": memory_limit(config.max_mem_per_cpu, config.max_mem_per_node),
        "max_node_cnt": config.max_node_count,
        "tree_width": int(width.default_in(release) or 0) if is_usual else config.tree_width,
        "job_defaults_list": _job_defaults(config.slurm),
    }


def memory_limit(per_cpu: int | None, per_node: int | None) -> int:
    """Return a memory limit as Slurm packs it: MiB, the top bit set where it is per CPU, 0 where there is none."""
    return per_cpu | f.MEM_PER_CPU if per_cpu is not None else per_node or 0


def _job_defaults(raw: Mapping[str, str]) -> list[dict[str, int]] | None:
    """What jobs get for each GPU where they do not say."""
    kinds = {"DefCpuPerGPU": 1, "DefMemPerGPU": 2}
    found = [{"type": kind, "value": int(raw[key])} for key, kind in kinds.items() if raw.get(key, "").isdecimal()]
    return found or None


def _health_checks(config: Config, release: str) -> dict[str, Any]:
    """The words of HealthCheckNodeState have other bits from 25.11 on."""
    if is_before(release, "25.11"):
        return {}
    bits = (HealthCheckState.__members__.get(word.upper(), 0) for word in config.health_check_node_state)
    return {"health_check_node_state": int(reduce(or_, bits, 0))}


def _node_programs(config: Config, release: str) -> dict[str, Any]:
    """How node daemons follow and confine processes: by cgroups where a site has a slurm.conf that does not say."""
    raw, found = config.slurm, dict[str, Any]()
    if config.slurm_conf is not None and "ProctrackType" not in raw:
        found["proctrack_type"] = "proctrack/cgroup"
    plugins = [raw.get(key, "") for key in ("ProctrackType", "TaskPlugin", "JobAcctGatherType")]
    uses_cgroups = any("cgroup" in each for each in (*plugins, found.get("proctrack_type", "")))
    found["cgroup_conf"] = {"pairs": show_cgroup.pairs(config.cgroup, release) if uses_cgroups else None}
    if config.namespace_type:
        found["namespace_plugin"] = config.namespace_type
    if "PropagateResourceLimitsExcept" in raw and "PropagateResourceLimits" not in raw:
        found["propagate_rlimits"] = None
    return found


def _conf_flags(config: Config) -> int:
    """The bits that several keys have in common."""
    raw = config.slurm
    bits = {
        1: config.config_overrides,
        4: config.disable_root_jobs,
        8: _is_yes(raw.get("AllowSpecResourcesUsage")),
        16: _is_yes(raw.get("UsePam")),
        32: _is_yes(raw.get("TrackWCKey")),
    }
    options = lower_words(raw.get("CommunicationParameters", ""))
    stored = lower_words(raw.get("AccountingStoreFlags", ""))
    bits |= {64: "disableipv4" not in options, 128: "enableipv6" in options}
    bits |= {
        2: "job_comment" in stored,
        256: "job_extra" in stored,
        512: "job_script" in stored,
        1024: "job_env" in stored,
    }
    return sum(bit for bit, is_set in bits.items() if is_set)


def _is_yes(text: str | None) -> bool:
    return text is not None and yes_or_no(text)


def _range(text: str | None) -> tuple[int, int]:
    found = re.fullmatch(r"(\d+)-(\d+)", text or "")
    return (int(found[1]), int(found[2])) if found else (0, 0)


def user_id(user: str) -> int:
    """Return the uid of a user given by name or number; NO_VAL where this host does not know it."""
    if user.isdecimal():
        return int(user)
    try:
        return pwd.getpwnam(user).pw_uid
    except KeyError:
        return f.NO_VAL

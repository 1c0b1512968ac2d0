"""Accounting settings: which service stores accounting data, and how Slurm's programs find it.

By default the controllers store the data and serve it on their regular port. AccountingStorageType can instead disable
accounting or select a separate daemon on another port.
"""

from flurm.config.munge_key import SYSTEM_SOCKET, munge_socket_path
from flurm.config.option_codes import ENFORCE_BITS
from flurm.config.records import Config
from flurm.config.values import time_span_s
from flurm.core.records import cluster as cluster_records
from flurm.core.records.registry import GPU_USAGE_TRES
from protocol.constants import SLURMDBD_PORT

_SLURMDBD_PLUGIN = "accounting_storage/slurmdbd"
_ENFORCE_ALIASES = {"all": 31, "1": 1, "2": 3, "accounts": 1}


def accounting_backend(config: Config) -> str:
    """Return the service that stores accounting data: "controllers", "daemon" or "nobody"."""
    if config.accounting_storage_type is None:
        return "controllers"
    if config.accounting_storage_type != _SLURMDBD_PLUGIN:
        return "nobody"
    return (
        "controllers"
        if _storage_port(config) in (controller.port for controller in config.all_controllers)
        else "daemon"
    )


def _storage_port(config: Config) -> int:
    """Return AccountingStoragePort, or slurmdbd's default port if it is not set."""
    return config.accounting_storage_port or SLURMDBD_PORT


def build_accounting_settings(config: Config) -> cluster_records.AccountingSettings:
    """Build the state machine's accounting settings from the configuration."""
    if (backend := accounting_backend(config)) == "nobody":
        return cluster_records.AccountingSettings()
    bits_by_option, bits = dict(ENFORCE_BITS.codes), 0
    is_explicit = config.slurm_conf is None or config.accounting_storage_type is not None
    for option in config.accounting_storage_enforce.lower().split(",") if is_explicit else ():
        bits |= (bits_by_option | _ENFORCE_ALIASES).get(option.strip(), 0)
    enforced = tuple(option for option, mask in bits_by_option.items() if mask and bits & mask == mask)
    store_flags = tuple(sorted(flag.lower() for flag in config.accounting_store_flags))
    tracks_wckeys = config.track_wckey or "wckeys" in enforced
    return cluster_records.AccountingSettings(
        backend, is_explicit, enforced, store_flags, tracks_wckeys, has_extern_steps(config), tracked_tres(config)
    )


def job_retention_s(config: Config) -> int | None:
    """Return `job_retention` in seconds, or None if it depends on whether the cluster was upgraded."""
    if config.job_retention is not None:
        return time_span_s(config.job_retention)
    return None if config.slurm_conf is None else 0


def tracked_tres(config: Config) -> tuple[str, ...]:
    """Return the GRES, license and burst buffer TRES that are tracked in addition to the standard ones.

    Without a slurm.conf, GPUs and their usage are always tracked.
    """
    names = [
        *config.accounting_storage_tres.split(","),
        *(["gres/gpu", *GPU_USAGE_TRES] if config.slurm_conf is None else []),
    ]
    return tuple(dict.fromkeys(name for name in names if name.startswith(("gres/", "license/", "bb/"))))


def has_extern_steps(config: Config) -> bool:
    """Return whether PrologFlags gives each job an extern step for processes outside its regular steps."""
    return not config.prolog_flags.isdisjoint(("contain", "x11"))


def accounting_addresses(config: Config) -> list[tuple[str, int]]:
    """Return the (host, port) pairs of the accounting service, in the order to try them."""
    if accounting_backend(config) != "daemon":
        return [(controller.host, controller.port) for controller in config.all_controllers]
    hosts = config.accounting_storage_host, config.accounting_storage_backup_host
    return [(host, _storage_port(config)) for host in hosts if host]


def client_accounting_settings(config: Config, hosts: list[str]) -> dict[str, str | None]:
    """Return the slurm.conf settings that Slurm's programs need to reach the accounting service.

    Unless AccountingStorageType is set, the first two `hosts` become the primary and backup storage hosts.
    """
    socket, settings = munge_socket_path(config), {}
    if accounting_backend(config) != "nobody" and config.auth_type == "munge" and socket != SYSTEM_SOCKET:
        settings = {"AccountingStoragePass": socket}
    if config.accounting_storage_type is not None:
        return {**settings}
    return {
        **settings,
        "AccountingStorageType": _SLURMDBD_PLUGIN,
        "AccountingStorageHost": hosts[0],
        "AccountingStorageBackupHost": next(iter(hosts[1:]), None),
        "AccountingStoragePort": str(config.slurmctld_port),
        "JobAcctGatherType": config.slurm.get("JobAcctGatherType", "jobacct_gather/linux"),
    }

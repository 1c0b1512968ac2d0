"""Who keeps a cluster's accounts, by its configuration, and how Slurm's programs are told where.

The controllers do, and answer on the port that they have anyway; unless AccountingStorageType says that nobody does,
or names a daemon on another port.
"""

from __future__ import annotations

from flurm.config.munge_key import SYSTEM_SOCKET, munge_socket_path
from flurm.config.records import Config
from flurm.config.show_fields import ENFORCE_BITS
from flurm.core.records.cluster import Accounting
from protocol.constants import SLURMDBD_PORT

__all__ = ["accounting_of", "daemon_addresses", "has_extern_steps", "keeper_of", "texts_for_clients", "tracked"]

_DAEMON = "accounting_storage/slurmdbd"
_OTHER_NAMES = {"all": 31, "1": 1, "2": 3, "accounts": 1}


def keeper_of(config: Config) -> str:
    """As `Accounting.keeper` has it."""
    if config.accounting_storage_type is None:
        return "controllers"
    if config.accounting_storage_type != _DAEMON:
        return "nobody"
    return "controllers" if _port(config) in (each.port for each in config.all_controllers) else "daemon"


def _port(config: Config) -> int:
    return config.accounting_storage_port or SLURMDBD_PORT


def accounting_of(config: Config) -> Accounting:
    """What the rules of the cluster go by."""
    if (keeper := keeper_of(config)) == "nobody":
        return Accounting()
    known, bits = dict(ENFORCE_BITS.words), 0
    is_named = config.slurm_conf is None or config.accounting_storage_type is not None
    for word in config.accounting_storage_enforce.lower().split(",") if is_named else ():
        bits |= (known | _OTHER_NAMES).get(word.strip(), 0)
    enforced = tuple(word for word, its in known.items() if its and bits & its == its)
    stored = tuple(sorted(each.lower() for each in config.accounting_store_flags))
    tracks_wckeys = config.track_wckey or "wckeys" in enforced
    return Accounting(keeper, is_named, enforced, stored, tracks_wckeys, has_extern_steps(config), tracked(config))


def tracked(config: Config) -> tuple[str, ...]:
    """What is accounted for beyond the standard resources. GPUs are, where there is no slurm.conf to say it."""
    named = [*config.accounting_storage_tres.split(","), *(["gres/gpu"] if config.slurm_conf is None else [])]
    return tuple(dict.fromkeys(each for each in named if each.startswith(("gres/", "license/", "bb/"))))


def has_extern_steps(config: Config) -> bool:
    """Whether each job has a step for what runs on its nodes beside its other steps."""
    return not config.prolog_flags.isdisjoint(("contain", "x11"))


def daemon_addresses(config: Config) -> list[tuple[str, int]]:
    """Where accounts are asked for, in turn."""
    if keeper_of(config) != "daemon":
        return [(each.host, each.port) for each in config.all_controllers]
    hosts = config.accounting_storage_host, config.accounting_storage_backup_host
    return [(host, _port(config)) for host in hosts if host]


def texts_for_clients(config: Config, hosts: list[str]) -> dict[str, str | None]:
    """What a slurm.conf says for Slurm's programs to find the controllers' accounts, at the first two hosts."""
    socket, texts = munge_socket_path(config), {}
    if keeper_of(config) != "nobody" and config.auth_type == "munge" and socket != SYSTEM_SOCKET:
        texts = {"AccountingStoragePass": socket}
    if config.accounting_storage_type is not None:
        return {**texts}
    return {
        **texts,
        "AccountingStorageType": _DAEMON,
        "AccountingStorageHost": hosts[0],
        "AccountingStorageBackupHost": next(iter(hosts[1:]), None),
        "AccountingStoragePort": str(config.slurmctld_port),
        "JobAcctGatherType": config.slurm.get("JobAcctGatherType", "jobacct_gather/linux"),
    }

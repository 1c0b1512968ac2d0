"""`sacctmgr show config`: how this machine finds the keeper of accounts, and what he says of himself."""

from __future__ import annotations

import time

from flurm.client import texts
from flurm.client.accounting.asking import accounts
from flurm.client.connection import Controller
from flurm.client.version import VERSION_TEXT
from flurm.config.accounting import accounting_of, daemon_addresses
from protocol.constants import DbdMessageType as Dbd
from protocol.messages import DbdGetConfig
from protocol.versions import Version

__all__ = ["show"]

_NAMES_AND_VALUES = Version.V25_11
"""The last release in which a keeper writes his configuration out himself."""


def show(controller: Controller) -> None:
    """Print both. Raises CommandError."""
    with accounts("sacctmgr", controller, _NAMES_AND_VALUES) as asked:
        told = asked.items(Dbd.DBD_GET_CONFIG, DbdGetConfig("slurmdbd.conf"))
    config = controller.config
    (host, port), *others = daemon_addresses(config)
    own = {
        "AccountingStorageBackupHost ": others[0][0] if others else None,
        "AccountingStorageHost": host,
        "AccountingStoragePort": port,
        "AccountingStorageType": config.accounting_storage_type,
        "AuthType": f"auth/{config.auth_type}",
        "MessageTimeout": f"{config.message_timeout} sec",
        "PrivateData": ",".join(sorted(config.private_data)) or "none",
        "SLURM_VERSION": VERSION_TEXT.split()[-1],
        "TrackWCKey": "Yes" if accounting_of(config).tracks_wckeys else "No",
    }
    print(f"Configuration data as of {texts.moment(int(time.time()))}", *map(_line, own, own.values()), sep="\n")
    print("\nSlurmDBD configuration:", *(_line(each.name, each.value) for each in told), sep="\n")


def _line(name: str, value: object) -> str:
    return f"{name:22} = {'(null)' if value is None else value}"

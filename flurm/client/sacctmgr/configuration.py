"""`sacctmgr show config`: this host's accounting settings and the accounting server's configuration."""

import time

from flurm.client import formatting
from flurm.client.accounting.connection import open_accounting
from flurm.client.connection import ControllerClient
from flurm.client.version import VERSION_TEXT
from flurm.config.accounting import accounting_addresses, build_accounting_settings
from protocol.constants import DbdMessageType as Dbd
from protocol.messages.dbd_messages import DbdGetConfig
from protocol.versions import Version

_LAST_KEYPAIR_VERSION = Version.V25_11
"""The last release in which the server sends its configuration as formatted key/value pairs."""


def show(controller: ControllerClient) -> None:
    """Print the local and the server's accounting configuration. Raises CommandError."""
    with open_accounting("sacctmgr", controller, _LAST_KEYPAIR_VERSION) as client:
        server_settings = client.fetch_items(Dbd.DBD_GET_CONFIG, DbdGetConfig("slurmdbd.conf"))
    config = controller.config
    (host, port), *backups = accounting_addresses(config)
    local_settings = {
        "AccountingStorageBackupHost ": backups[0][0] if backups else None,
        "AccountingStorageHost": host,
        "AccountingStoragePort": port,
        "AccountingStorageType": config.accounting_storage_type,
        "AuthType": f"auth/{config.auth_type}",
        "MessageTimeout": f"{config.message_timeout} sec",
        "PrivateData": ",".join(sorted(config.private_data)) or "none",
        "SLURM_VERSION": VERSION_TEXT.split()[-1],
        "TrackWCKey": "Yes" if build_accounting_settings(config).tracks_wckeys else "No",
    }
    print(
        f"Configuration data as of {formatting.format_time(int(time.time()))}",
        *map(_format_setting, local_settings, local_settings.values()),
        sep="\n",
    )
    print("\nSlurmDBD configuration:", *(_format_setting(pair.name, pair.value) for pair in server_settings), sep="\n")


def _format_setting(name: str, value: object) -> str:
    """Format one aligned `name = value` line of `sacctmgr show config`."""
    return f"{name:22} = {'(null)' if value is None else value}"

"""Reads slurmdbd.conf for flurmdbd. Settings that it shares with a controller are held in a `Config`."""

import os
import socket
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from flurm.config.drop_in import slurm_conf_path
from flurm.config.errors import ConfigError
from flurm.config.load import find_config_file, load
from flurm.config.purge_ages import PURGE_KINDS, parse_purge_age
from flurm.config.records import Config, bracket_ipv6
from flurm.config.slurm_values import parse_key_settings
from flurm.config.slurmconf import SLURM_CONF, Grammar, Key, Support, parse_file
from flurm.config.slurmconf.keys import key_group
from flurm.config.slurmconf.value_types import LEVEL, TEXT, U16, YES_NO, ValueType
from protocol.constants import SLURMDBD_PORT
from protocol.dbd_constants import PurgeFlag

UNSUPPORTED_NOTE = "ignored because flurmdbd does not support it"
_SHARED_KEYS = (
    "AuthAltParameters",
    "AuthAltTypes",
    "AuthInfo",
    "AuthType",
    "CommunicationParameters",
    "PrivateData",
    "SlurmUser",
)
_TLS_OPTIONS = {
    "SSL_CA": "ssl_ca",
    "SSL_CAPATH": "ssl_capath",
    "SSL_CERT": "ssl_cert",
    "SSL_KEY": "ssl_key",
    "SSL_CIPHER": "ssl_cipher",
}
_HOST_KEYS = ("DbdHost", "DbdBackupHost")
_DISABLED_VALUES = ("", "no", "false", "down", "0", "none", "tls/none")


def _text_keys(names: str) -> list[Key]:
    """Define a string-valued slurmdbd.conf key for each of the space-separated names."""
    return [Key(name, TEXT, compatible=_DISABLED_VALUES) for name in names.split()]


SLURMDBD_CONF = Grammar(
    "slurmdbd.conf",
    (
        *key_group(
            Support.SUPPORTED, "",
            *(key for key in SLURM_CONF.keys if key.name in _SHARED_KEYS),
            *_text_keys("ArchiveDir DbdAddr DbdBackupHost DbdHost LogFile Parameters PidFile"),
            *_text_keys("StorageHost StorageLoc StorageParameters StoragePass StorageUser"),
            Key("DbdPort", U16), Key("StoragePort", U16), Key("DebugLevel", LEVEL),
            *(Key(purge, ValueType("age", parse_purge_age)) for purge, _ in PURGE_KINDS.values()),
            *(Key(archive, YES_NO) for _, archive in PURGE_KINDS.values()),
        ),
        *key_group(
            Support.NO_EFFECT, "not needed: flurmdbd has built-in behavior for this setting",
            *_text_keys("CommitDelay DebugFlags DebugLevelSyslog HashPlugin LogTimeFormat MaxPurgeLimit"),
            *_text_keys("MessageTimeout PluginDir StorageType TCPTimeout TrackWCKey"),
        ),
        *key_group(
            Support.DIFFERS, UNSUPPORTED_NOTE,
            *_text_keys("AllowNoDefAcct AllResourcesAbsolute ArchiveJobEnv ArchiveJobScript ArchiveScript DefaultQOS"),
            *_text_keys("DisableArchiveCommands DisableCoordDBD DisableRollups MaxQueryTimeRange"),
            *_text_keys("PurgeJobEnvAfter PurgeJobScriptAfter StorageBackupHost StoragePassScript TLSParameters"),
            *_text_keys("TLSType TrackSlurmctldDown"),
        ),
    ),
)  # fmt: skip
REJECTED_KEYS = ("ArchiveScript", "DisableCoordDBD", "TLSType")
"""Ignoring these keys would lose records or grant permissions that the site has not granted."""


class DbdConfig(NamedTuple):
    """The configuration of flurmdbd. `hosts` lists the hosts that may run it."""

    config: Config
    hosts: tuple[str, ...]
    pid_file: Path
    log_file: Path | None
    debug_level: int


def slurmdbd_conf_path() -> Path:
    """Return the default path of slurmdbd.conf, next to slurm.conf."""
    return slurm_conf_path(None).with_name(SLURMDBD_CONF.file)


def read_dbd_hosts(path: Path) -> tuple[str, ...]:
    """Return DbdHost and DbdBackupHost from a slurmdbd.conf, ignoring any errors in the file."""
    settings = parse_file(str(path), SLURMDBD_CONF).effective_settings()
    return tuple(settings[name].value for name in _HOST_KEYS if name in settings and settings[name].value)


def includes_this_host(hosts: Iterable[str]) -> bool:
    """Return whether `hosts` contains this host's short name or localhost."""
    return bool({socket.gethostname().partition(".")[0], "localhost"} & {host.partition(".")[0] for host in hosts})


def load_slurmdbd_conf(explicit_path: str | None = None) -> DbdConfig:
    """Load slurmdbd.conf from `explicit_path` or its default location. Raises ConfigError if it is invalid.

    The key paths and state directory, which have no slurmdbd.conf keys, come from flurm.toml.
    """
    path = Path(explicit_path or slurmdbd_conf_path())
    parsed = parse_file(str(path), SLURMDBD_CONF).require_valid()
    values: dict[str, Any] = {}
    shared: dict[str, Any] = {}
    warnings: list[str] = []
    for setting in parsed.settings:
        key = SLURMDBD_CONF.key(setting.key)
        assert key is not None
        try:
            values[key.name] = key.kind.parse(setting.value) if setting.value else None
            shared |= parse_key_settings(key, setting.value, warnings) if key.name in _SHARED_KEYS else {}
            if key.state is Support.DIFFERS and setting.value.lower() not in key.compatible:
                if key.name in REJECTED_KEYS:
                    raise ValueError(
                        "flurmdbd does not support this setting and cannot safely ignore it; remove the line"
                    )
                warnings.append(f"{path}: {key.name} is {UNSUPPORTED_NOTE}")
        except ValueError as error:
            raise setting.error(str(error)) from None
    values = {name: value for name, value in values.items() if value is not None}
    if "DbdHost" not in values:
        raise ConfigError(
            "this required key is missing; set it to the name of the host that runs flurmdbd",
            file=str(path),
            key="DbdHost",
        )
    if os.stat(path).st_mode & 0o027:  # noqa: PTH116
        raise ConfigError(
            "permissions are too open for a file that may hold passwords; run `chmod 600` on it", file=str(path)
        )
    for option in filter(None, map(str.strip, values.get("Parameters", "").split(","))):
        if option.lower() == "preservecaseuser":
            shared["preserve_case_user"] = True
        elif option.lower() not in _DISABLED_VALUES:
            warnings.append(f"{path}: Parameters={option} is {UNSUPPORTED_NOTE}")
    toml_config = load(find_config_file())
    shared |= {
        "munge_key": toml_config.munge_key,
        "slurm_key": toml_config.slurm_key,
        "state_dir": f"{toml_config.state_dir}-dbd",
    }
    config = Config(**shared | _daemon_settings(values, shared), slurm_conf=str(path), warnings=tuple(warnings))
    return DbdConfig(
        config,
        tuple(values[name] for name in _HOST_KEYS if name in values),
        Path(values.get("PidFile", "/run/slurmdbd.pid")),
        Path(values["LogFile"]) if "LogFile" in values else None,
        values.get("DebugLevel", 3),
    )


def _daemon_settings(values: dict[str, Any], shared: dict[str, Any]) -> dict[str, Any]:
    """Return the `Config` attributes for flurmdbd's listener, database, archive and purging.

    `values` holds the parsed slurmdbd.conf by key. `shared` holds the `Config` attributes already set by the keys that
    slurm.conf also has.
    """
    wildcard = "::" if shared.get("enable_ipv6") else "0.0.0.0"  # noqa: S104  # slurmdbd's default
    return {
        "controller_name": socket.gethostname().partition(".")[0],
        "slurmctld_host": values.get("DbdAddr", values["DbdHost"]) if shared.get("no_in_addr_any") else wildcard,
        "slurmctld_port": values.get("DbdPort", SLURMDBD_PORT),
        "accounting_url": _database_url(values),
        "accounting_archive_dir": values.get("ArchiveDir"),
        "accounting_purge": {
            kind: values[purge] | (int(PurgeFlag.ARCHIVE) if values.get(archive) else 0)
            for kind, (purge, archive) in PURGE_KINDS.items()
            if purge in values
        },
    }


def _database_url(values: dict[str, Any]) -> str:
    """Build the accounting database's URL from the parsed Storage* keys of slurmdbd.conf.

    StorageLoc is either a complete URL or the name of a MariaDB database.
    """
    name: str = values.get("StorageLoc", "slurm_acct_db")
    host = values.get("StorageHost", "localhost")
    if "://" in name:
        return name
    pairs = (option.partition("=") for option in values.get("StorageParameters", "").split(","))
    options = {_TLS_OPTIONS[key.upper()]: value for key, _, value in pairs if key.upper() in _TLS_OPTIONS}
    # MariaDB's client library treats `localhost` as the Unix socket.
    for socket_path in ("/run/mysqld/mysqld.sock", "/var/lib/mysql/mysql.sock") if host == "localhost" else ():
        options |= {"unix_socket": socket_path} if os.access(socket_path, os.F_OK) else {}
    userinfo = ":".join(
        quote(values.get(key, default), safe="") for key, default in (("StorageUser", "root"), ("StoragePass", ""))
    )
    port = values.get("StoragePort", 3306)
    return f"mariadb://{userinfo}@{bracket_ipv6(host)}:{port}/{quote(name)}?{urlencode(options)}"

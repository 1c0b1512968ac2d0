"""slurmdbd.conf, as flurmdbd reads it. What it has in common with a controller is a `Config` too."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from flurm.config.ages import KINDS, age
from flurm.config.drop_in import slurm_conf_path
from flurm.config.errors import ConfigError
from flurm.config.load import find_file, load
from flurm.config.reading import settings_of
from flurm.config.records import Config, bracketed
from flurm.config.slurmconf import SLURM_CONF, Grammar, Key, State, read
from flurm.config.slurmconf.keys import block
from flurm.config.slurmconf.kinds import LEVEL, TEXT, U16, YES_NO, Kind
from protocol.constants import SLURMDBD_PORT
from protocol.dbd_constants import PurgeFlag

__all__ = [
    "SLURMDBD_CONF",
    "WITHOUT_EFFECT",
    "DaemonConfig",
    "hosts_in",
    "is_among",
    "load_slurmdbd_conf",
    "slurmdbd_conf_path",
]

WITHOUT_EFFECT = "ignored because flurmdbd does not support it"
_AS_IN_SLURM_CONF = (
    "AuthAltParameters",
    "AuthAltTypes",
    "AuthInfo",
    "AuthType",
    "CommunicationParameters",
    "PrivateData",
    "SlurmUser",
)
_TLS = {
    "SSL_CA": "ssl_ca",
    "SSL_CAPATH": "ssl_capath",
    "SSL_CERT": "ssl_cert",
    "SSL_KEY": "ssl_key",
    "SSL_CIPHER": "ssl_cipher",
}
_HOSTS = ("DbdHost", "DbdBackupHost")
_OFF = ("", "no", "false", "down", "0", "none", "tls/none")


def _texts(names: str) -> list[Key]:
    return [Key(name, TEXT, same=_OFF) for name in names.split()]


SLURMDBD_CONF = Grammar(
    "slurmdbd.conf",
    (
        *block(
            State.ACTS, "",
            *(key for key in SLURM_CONF.keys if key.name in _AS_IN_SLURM_CONF),
            *_texts("ArchiveDir DbdAddr DbdBackupHost DbdHost LogFile PidFile"),
            *_texts("StorageHost StorageLoc StorageParameters StoragePass StorageUser"),
            Key("DbdPort", U16), Key("StoragePort", U16), Key("DebugLevel", LEVEL),
            *(Key(purge, Kind("age", age)) for purge, _ in KINDS.values()),
            *(Key(archive, YES_NO) for _, archive in KINDS.values()),
        ),
        *block(
            State.ACCEPTED, "not needed: flurmdbd has built-in behavior for this setting",
            *_texts("CommitDelay DebugFlags DebugLevelSyslog HashPlugin LogTimeFormat MaxPurgeLimit MessageTimeout"),
            *_texts("PluginDir StorageType TCPTimeout TrackWCKey"),
        ),
        *block(
            State.DIFFERS, WITHOUT_EFFECT,
            *_texts("AllowNoDefAcct AllResourcesAbsolute ArchiveJobEnv ArchiveJobScript ArchiveScript DefaultQOS"),
            *_texts("DisableArchiveCommands DisableCoordDBD DisableRollups MaxQueryTimeRange Parameters"),
            *_texts("PurgeJobEnvAfter PurgeJobScriptAfter StorageBackupHost StoragePassScript TLSParameters TLSType"),
            *_texts("TrackSlurmctldDown"),
        ),
    ),
)  # fmt: skip
_REFUSED = ("ArchiveScript", "DisableCoordDBD", "TLSType")
"""To go on without these would lose records, or give rights that the site does not."""


class DaemonConfig(NamedTuple):
    """`hosts` may run the daemon."""

    config: Config
    hosts: tuple[str, ...]
    pid_file: Path
    log_file: Path | None
    debug_level: int


def slurmdbd_conf_path() -> Path:
    """Where the daemon looks: beside slurm.conf."""
    return slurm_conf_path(None).with_name(SLURMDBD_CONF.file)


def hosts_in(path: Path) -> tuple[str, ...]:
    """The hosts that may run the daemon, whatever else is wrong with the file."""
    said = read(str(path), SLURMDBD_CONF).last()
    return tuple(said[name].value for name in _HOSTS if name in said and said[name].value)


def is_among(hosts: Iterable[str]) -> bool:
    """Whether this host is one of these."""
    return bool({socket.gethostname().partition(".")[0], "localhost"} & {each.partition(".")[0] for each in hosts})


def load_slurmdbd_conf(given: str | None = None) -> DaemonConfig:
    """That file, or the one beside slurm.conf. What it has no word for stands in flurm.toml. Raises ConfigError."""
    path = Path(given or slurmdbd_conf_path())
    parsed = read(str(path), SLURMDBD_CONF).checked()
    said: dict[str, Any] = {}
    shared: dict[str, Any] = {}
    warnings: list[str] = []
    for each in parsed.settings:
        key = SLURMDBD_CONF.key(each.key)
        assert key is not None
        try:
            said[key.name] = key.kind.parse(each.value) if each.value else None
            shared |= settings_of(key, each.value, warnings) if key.name in _AS_IN_SLURM_CONF else {}
            if key.state is State.DIFFERS and each.value.lower() not in key.same:
                if key.name in _REFUSED:
                    raise ValueError(
                        "flurmdbd does not support this setting and cannot safely ignore it; remove the line"
                    )
                warnings.append(f"{path}: {key.name} is {WITHOUT_EFFECT}")
        except ValueError as error:
            raise each.wrong(str(error)) from None
    said = {name: value for name, value in said.items() if value is not None}
    if "DbdHost" not in said:
        raise ConfigError(
            "this required key is missing; set it to the name of the host that runs flurmdbd",
            file=str(path),
            key="DbdHost",
        )
    if os.stat(path).st_mode & 0o027:  # noqa: PTH116
        raise ConfigError(
            "permissions are too open for a file that may hold passwords; run `chmod 600` on it", file=str(path)
        )
    ours = load(find_file())
    shared |= {"munge_key": ours.munge_key, "slurm_key": ours.slurm_key, "state_dir": f"{ours.state_dir}-dbd"}
    config = Config(**shared | _own(said, shared), slurm_conf=str(path), warnings=tuple(warnings))
    return DaemonConfig(
        config,
        tuple(said[name] for name in _HOSTS if name in said),
        Path(said.get("PidFile", "/run/slurmdbd.pid")),
        Path(said["LogFile"]) if "LogFile" in said else None,
        said.get("DebugLevel", 3),
    )


def _own(said: dict[str, Any], shared: dict[str, Any]) -> dict[str, Any]:
    anywhere = "::" if shared.get("enable_ipv6") else "0.0.0.0"  # noqa: S104 as slurmdbd
    return {
        "controller_name": socket.gethostname().partition(".")[0],
        "slurmctld_host": said.get("DbdAddr", said["DbdHost"]) if shared.get("no_in_addr_any") else anywhere,
        "slurmctld_port": said.get("DbdPort", SLURMDBD_PORT),
        "accounting_url": _url(said),
        "accounting_archive_dir": said.get("ArchiveDir"),
        "accounting_purge": {
            kind: said[purge] | (int(PurgeFlag.ARCHIVE) if said.get(archive) else 0)
            for kind, (purge, archive) in KINDS.items()
            if purge in said
        },
    }


def _url(said: dict[str, Any]) -> str:
    """StorageLoc is a whole URL, or the name of a database of MariaDB. To its library `localhost` means the socket."""
    name, host = said.get("StorageLoc", "slurm_acct_db"), said.get("StorageHost", "localhost")
    if "://" in name:
        return name
    pairs = (each.partition("=") for each in said.get("StorageParameters", "").split(","))
    options = {_TLS[key.upper()]: value for key, _, value in pairs if key.upper() in _TLS}
    for place in ("/run/mysqld/mysqld.sock", "/var/lib/mysql/mysql.sock") if host == "localhost" else ():
        options |= {"unix_socket": place} if os.access(place, os.F_OK) else {}
    who = ":".join(
        quote(said.get(key, usual), safe="") for key, usual in (("StorageUser", "root"), ("StoragePass", ""))
    )
    return f"mariadb://{who}@{bracketed(host)}:{said.get('StoragePort', 3306)}/{quote(name)}?{urlencode(options)}"

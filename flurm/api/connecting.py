"""Whom Python's requests go to: the cluster of a named file, or the nearest one."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any, TypeVar

from flurm.api.errors import Error, Unreachable
from flurm.client.any_release import AnyRelease
from flurm.client.connection import VERSION, configured
from flurm.client.errors import NotSetUp
from flurm.config import Config, ConfigError, load
from flurm.config.nearby import CLIENT_CONF
from protocol.constants import MessageType
from protocol.schema import Record

__all__ = ["Connection", "connected"]

KEPT_S = 5.0
"""So long a configuration counts before it is read again."""
KEPT = 16
_CHOOSING = ("FLURM_CONF", "SLURM_CONF", "SLURM_JWT", "XDG_STATE_HOME", "HOME")
_R = TypeVar("_R", bound=Record)

_kept: dict[tuple[object, ...], Connection] = {}


class Connection(AnyRelease):
    """The controllers of a flurm.toml or a slurm.conf; of the nearest cluster for None. Raises Unreachable."""

    def __init__(self, file: Path | None) -> None:
        self.file, self.made_s = file, time.monotonic()
        is_toml = file is not None and file.suffix == ".toml"
        try:
            config = load(file) if is_toml else load(None, overrides={"slurm_conf": str(file)}) if file else None
            super().__init__(configured(config))
        except (NotSetUp, ConfigError) as error:
            raise Unreachable(str(error)) from None
        self.variables = _naming(file, self.config) if file else {}
        """What has commands within a job mean the same cluster."""

    def __reduce__(self) -> tuple[Any, ...]:
        """No key and no token gets into a pickle: who loads it asks in his own name."""
        return connected, (self.file,)

    def fetch(
        self, expected: type[_R], msg_type: MessageType, record: Record | None = None, version: int = VERSION
    ) -> _R:
        """Texts stay as they are, also where the program has a terminal."""
        if not isinstance(body := self.ask(msg_type, record, version=version), expected):
            raise Error(f"the controller has answered {msg_type.name} with something else")
        return body


def _naming(file: Path, config: Config) -> dict[str, str]:
    """The variable for this kind of file; the other one too where it is set, for it may name another cluster."""
    if file.suffix != ".toml":
        return {"SLURM_CONF": str(file)} | ({"FLURM_CONF": str(file)} if "FLURM_CONF" in os.environ else {})
    for_slurms = config.slurm_conf or f"{config.state_dir}/{CLIENT_CONF}"
    is_replaced = "SLURM_CONF" in os.environ and os.access(for_slurms, os.R_OK)
    return {"FLURM_CONF": str(file)} | ({"SLURM_CONF": for_slurms} if is_replaced else {})


def connected(file: Path | None) -> Connection:
    """As `Connection`, but the same one for a while."""
    key = (file, *(os.environ.get(name) for name in _CHOOSING))
    before = _kept.get(key)
    if before is not None and time.monotonic() < before.made_s + KEPT_S:
        return before
    if len(_kept) >= KEPT:
        _kept.clear()
    connection = _kept[key] = Connection(file)
    if before is not None and before.addresses == connection.addresses:
        connection.version, connection.failed = before.version, before.failed
    return connection

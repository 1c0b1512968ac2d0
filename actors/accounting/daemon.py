"""flurmdbd keeps the accounts of any clusters: registry and history in one database, which a second flurmdbd may share.

What a controller reports is in a file before it is confirmed, so the database may be away for any time.
"""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path
from typing import Any

import structlog

from flurm.accounting.books import Books
from flurm.accounting.controllers import updates
from flurm.accounting.desk import Desk
from flurm.accounting.errors import Away
from flurm.accounting.history import kept_registry
from flurm.accounting.keeper import Keeper
from flurm.accounting.reports import Report
from flurm.config import Config, ConfigError
from flurm.config.reconfigure import in_force
from flurm.core.records.registry import FIRST, Registry, Row, Site, with_site
from flurm.net import rpc
from flurm.net.persistent import TurnedDown
from flurm.storage.errors import StorageError
from flurm.threads import pool
from protocol.auth import FrameSigner
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.messages import AccountingUpdate, ReturnCode

__all__ = ["Daemon"]

PUSH_S = 5.0

log = structlog.get_logger(__name__)


class Daemon(Keeper):
    """`stopping` is set when it is to end."""

    def __init__(self, config: Config, read_config: Callable[[], Config], signer: FrameSigner) -> None:
        super().__init__(Books(Path(config.state_dir), config.accounting_url))
        self._config, self._read_config, self._signer = config, read_config, signer
        self._registry: Registry | None = None
        self._controllers: dict[str, tuple[Site, Desk]] = {}
        self._changing = threading.RLock()
        self.stopping = threading.Event()

    @property
    def config(self) -> Config:
        return self._config

    def registry(self) -> Registry:
        return self._registry or self._refreshed()

    def go_on(self) -> bool:
        self._refreshed()
        return super().go_on()

    def _refreshed(self) -> Registry:
        """As the database has it now. Controllers that are connected here are told what is new."""
        with self._changing:
            before = self._registry or FIRST
            after = self._registry = kept_registry.newest(self.books.database(), before)
            if after is not before:
                with pool("tells a controller of changes", 16) as tellers:
                    list(tellers.map(lambda each: self._push(before, after, *each), self._controllers.copy().values()))
            return after

    def _push(self, before: Registry, after: Registry, site: Site, desk: Desk) -> None:
        """One that cannot be told, or was removed, is hung up on: it reads everything anew when it comes back."""
        if desk.is_over or not after.has(site):
            desk.is_over = True
        elif news := updates(before, after, site.name):
            how: Any = {"version": site.version, "signer": self._signer, "timeout_s": PUSH_S}
            with contextlib.suppress(rpc.Unreachable, ProtocolError):
                answer = rpc.call(
                    (site.host, site.port), MessageType.ACCOUNTING_UPDATE_MSG, AccountingUpdate(news), **how
                )
                if answer.body == ReturnCode():
                    return
            log.warning("a controller has not taken changes", cluster=site.name, host=site.host)
            desk.is_over = True

    def commit(self, based_on: int, rows: Sequence[Row], told: Sequence[Report]) -> bool:
        is_taken = kept_registry.change(self.books.current(), based_on, rows, told)
        self._refreshed()
        return is_taken

    def register(self, site: Site, desk: Any) -> Site:
        if (rival := self._rival_of(site)) is not None:
            desk.is_over = True
            log.error(text := f"Cluster {site.name} has another controller already, at {rival.host}:{rival.port}")
            raise TurnedDown(Errno.ESLURM_INVALID_CLUSTER_NAME, text)
        self._controllers.pop(site.name, None)
        try:
            site = self._entered(site)
        except Away:
            if not self.registry().has(site):
                raise
            site = site.with_(id=site.id or self.registry().sites[site.name].id)
        self._controllers[site.name] = site, desk
        return site

    def _rival_of(self, site: Site) -> Site | None:
        other, desk = self._controllers.get(site.name, (site, None))
        if desk is not None and not desk.is_over and (other.host, other.port) != (site.host, site.port):
            with contextlib.suppress(OSError), socket.create_connection((other.host, other.port), PUSH_S):
                return other
        return None

    def _entered(self, site: Site) -> Site:
        while True:
            before = self.registry()
            after, taken = with_site(before, site.name), {each.id for each in before.sites.values()}
            known = after.sites[site.name]
            number = site.id or known.id or next(each for each in count(2) if each not in taken)
            known = site.with_(id=number, classification=known.classification, last_id=known.last_id)
            rows = list(after.with_rows([known]).rows_since(before))
            if not rows or self.commit(before.version, rows, ()):
                return known

    def report(self, cluster: str, told: Sequence[Report]) -> None:
        try:
            if told:
                self.books.outbox.keep(cluster, int(time.time()), told)
        except StorageError as error:
            raise Away(str(error)) from error

    def reconfigure(self) -> None:
        try:
            self._config = in_force(self._config, self._read_config())
        except ConfigError as error:
            log.error("the configuration stays as it was", reason=str(error))
            raise TurnedDown(Errno.SLURM_ERROR, str(error)) from error

    def shut_down(self) -> None:
        self.stopping.set()

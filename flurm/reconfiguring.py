"""Reading the configuration again in a running controller: all of it is taken, or nothing but a set of keys.

`Reconfiguring.reconfigure` is what `scontrol reconfigure` and SIGHUP ask for. The controller in charge reads its files,
makes them a command and, once that is committed, goes by them; one that is not in charge has the one that is do it.
`follow` is what the others do when they see that command: they read their own files and go by those that say the same.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import structlog

from actors import messages as m
from actors.environment import ControllerSystem
from actors.names import NODE_MANAGER, SCHEDULER
from actors.net import agent
from actors.net.configurations import Configurations, is_stale
from flurm import client_conf
from flurm.bridge import configure, users
from flurm.bridge.configure import Reading
from flurm.config import Config, in_force, validate_for_reconfigure
from flurm.config.auth import read_keys_again
from flurm.config.reconfigure import check_not_emptied
from flurm.core.effects import Rejected, Reply
from flurm.core.records.enums import Refusal
from flurm.log_levels import LEVELS
from flurm.node.companions import check_companions

log = structlog.get_logger(__name__)


class Reconfiguring:
    """`load` reads the files, `apply` makes a configuration the cluster's and `check` refuses one; all
    raise with a text for people."""

    def __init__(
        self,
        system: ControllerSystem,
        load: Callable[[], Config],
        apply: Callable[[Reading], Reply],
        check: Callable[[Config], Any],
    ) -> None:
        self._system = system
        self._load = load
        self._apply = apply
        self._check = check
        self._running = threading.RLock()

    def reconfigure(self) -> Reply:
        """Read the configuration again and apply it live; on any fault nothing changes. Raises nothing."""
        if not self._system.env.published.in_charge:
            reply = Configurations(self._system.env).reconfigure_cluster()
            if isinstance(reply, Rejected):
                log.error("reconfigure failed; keeping the previous configuration", reason=reply.text)
            return reply
        with self._running:
            try:
                reading = self._read()
                nodes = self._system.env.published.cluster.nodes.values()
                check_companions(reading.config, {e.name for e in nodes if e.facts and e.facts.is_flurm})
                reply = self._apply(reading)
            except Exception as error:
                log.error("reconfigure failed; keeping the previous configuration", reason=str(error))
                return Rejected(Refusal.INTERNAL, str(error))
            self._adopt(reading)
            self._system.beside(self._tell_nodes, "notifies nodes of the new configuration")
            return reply

    def _tell_nodes(self) -> None:
        """From a thread of its own: who asked was a connection handler, and those do not talk to the node manager."""
        self._tell_processes()
        agent.tell_sackds(self._system.env)

    def _tell_processes(self) -> None:
        """Those whose timers go by the configuration; the node manager that is in charge tells the nodes."""
        for name in (NODE_MANAGER, SCHEDULER):
            self._system.cast(name, m.Reconfigured())

    def follow(self) -> None:
        """The cluster was configured by another controller: read our own files, and go by them if they say the same."""
        with self._running:
            published, before = self._system.env.published, self._system.env.reading
            cluster = published.cluster
            try:
                reading = self._read()
            except Exception as error:
                published.has_other_files = True
                log.error(
                    "cannot apply the cluster's new configuration: the local configuration files are invalid",
                    reason=str(error),
                )
                return
            published.has_other_files = before is not None and reading.fingerprint != before.fingerprint
            source = reading.config.slurm_conf or reading.config.source or "defaults"
            if is_stale(reading, cluster):
                log.error(
                    "cannot apply the cluster's new configuration: the local configuration files differ; copy the "
                    "current files from the leader, then run `scontrol reconfigure`",
                    source=source,
                )
                return
            if configure.is_same(reading.fingerprint, cluster.fingerprint) is False:
                log.warning(
                    "local configuration files are newer than the cluster's configuration; run `scontrol reconfigure`",
                    source=source,
                )
                return
            self._adopt(reading)
            self._tell_processes()

    def _read(self) -> Reading:
        users.forget()
        read_keys_again(self._system.env.authority)
        config = self._load()
        self._check(config)
        reading, before = configure.read_from(config), self._system.env.reading
        if before is not None and reading.fingerprint != before.fingerprint:
            check_not_emptied(config)
        return reading

    def _adopt(self, reading: Reading) -> None:
        """Go by these files from now on, but for what takes a restart; that is told."""
        env = self._system.env
        before = env.config
        for change in validate_for_reconfigure(before, reading.config):
            if change.needs_restart:
                log.warning(
                    "restart the controller to apply the changed setting",
                    key=change.key,
                    now=change.old,
                    then=change.new,
                )
        if env.reading is None or reading.config.log_level != env.reading.config.log_level or env.log_level_set:
            LEVELS.set(reading.config.log_level)
        env.log_level_set = env.published.has_other_files = False
        env.config, env.reading = in_force(before, reading.config), reading
        users.keep_groups_for(env.config.group_update_time)
        client_conf.write(env.config)
        for warning in reading.config.warnings:
            log.warning("configuration warning", oddity=warning)
        log.info("controller reconfigured", source=reading.config.slurm_conf or reading.config.source or "defaults")

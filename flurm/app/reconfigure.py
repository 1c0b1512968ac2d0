"""Reloading of the configuration in a running controller.

A reload applies everything or nothing, except that authentication keys are always reread.

`scontrol reconfigure` and SIGHUP call `ConfigReloader.reconfigure`. The active leader reads its files, commits them as
a command and then adopts them. A follower forwards the request to the leader. When followers apply that command, they
call `reload_as_follower`, which adopts their own files if those match.
"""

import threading
from collections.abc import Callable
from typing import Any

import structlog
from msgspec.structs import replace

from flurm.app import client_conf
from flurm.bridge import configure
from flurm.bridge.configure import LoadedConfig
from flurm.config import Config, ConfigError, diff_configs, effective_config
from flurm.config.auth import reload_keys
from flurm.config.managed.cache import SOURCE_NAME
from flurm.config.managed.secret_keys import hide_secret
from flurm.config.reconfigure import check_file_not_empty
from flurm.controller import messages as m
from flurm.controller.agent import node_rpcs
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha.config_sync import ConfigSync, is_config_stale
from flurm.controller.names import HEALTH_SCHEDULER, NODE_AGENT, NODE_MANAGER, SCHEDULER
from flurm.core.effects import Rejected, Reply
from flurm.core.records.enums import Refusal
from flurm.node.config_check import check_node_config_files
from flurm.slurm import name_service
from flurm.util.log_levels import LEVELS

log = structlog.get_logger(__name__)


class ConfigReloader:
    """The coordinator of live configuration reloads on one controller.

    `load` reads the files, `check` validates a configuration and `apply` commits it to the cluster. Each raises an
    exception with a message for the operator.
    """

    def __init__(
        self,
        system: ControllerSystem,
        load: Callable[[], Config],
        apply: Callable[[LoadedConfig], Reply],
        check: Callable[[Config], Any],
    ) -> None:
        """Set up configuration reloads for the running controller `system`.

        `load` reads the files, `check` validates a configuration and `apply` commits it to the cluster. Each raises an
        exception with a message for the operator.
        """
        self._system = system
        self._load = load
        self._apply = apply
        self._check = check
        self.lock = threading.RLock()

    def reconfigure(self) -> Reply:
        """Reload and apply the configuration. On failure, change nothing and return a rejection."""
        if not self._system.env.published.is_active_leader:
            reply = ConfigSync(self._system.env).reconfigure_cluster()
            if isinstance(reply, Rejected):
                log.error("reconfigure failed; keeping the previous configuration", reason=reply.text)
            return reply
        with self.lock:
            try:
                reading = self._read_and_validate()
                if reading.config.is_managed and is_config_stale(reading, self._system.env.published.cluster):
                    raise ConfigError("the leader has not applied the latest revision; see its log", file=SOURCE_NAME)
                nodes = self._system.env.published.cluster.nodes.values()
                check_node_config_files(
                    reading.config, {node.name for node in nodes if node.facts and node.facts.is_flurm}
                )
                reply = self._apply(reading)
            except Exception as error:
                log.error("reconfigure failed; keeping the previous configuration", reason=str(error))
                return Rejected(Refusal.INTERNAL, str(error))
            self._adopt(reading)
            self._system.beside(self._notify_nodes, "notifies nodes of the new configuration")
            return reply

    def _notify_nodes(self) -> None:
        """Notify the actors, and so the nodes, and the sackd daemons of the new configuration.

        This runs on its own thread, because connection handlers must not message the node manager.
        """
        self._notify_actors()
        node_rpcs.reconfigure_sackds(self._system.env)

    def _notify_actors(self) -> None:
        """Send Reconfigured to the actors with configurable timers. The leader's node agent notifies nodes."""
        for name in (NODE_AGENT, NODE_MANAGER, HEALTH_SCHEDULER, SCHEDULER):
            self._system.cast(name, m.Reconfigured())

    def reload_as_follower(self) -> None:
        """Reload the local files after the leader's reconfigure, and adopt them if they match the cluster's."""
        with self.lock:
            published, previous = self._system.env.published, self._system.env.reading
            cluster = published.cluster
            try:
                reading = self._read_and_validate()
            except Exception as error:
                published.has_other_files = True
                log.error(
                    "cannot apply the cluster's new configuration: the local configuration files are invalid",
                    reason=str(error),
                )
                return
            if reading.config.is_managed:  # Only the host's own file is of interest. `reload_managed` adopts revisions.
                self._adopt(reading)
                self._notify_actors()
                return
            published.has_other_files = previous is not None and reading.fingerprint != previous.fingerprint
            source = reading.config.slurm_conf or reading.config.source or "defaults"
            if is_config_stale(reading, cluster):
                log.error(
                    "cannot apply the cluster's new configuration: the local configuration files differ; copy the "
                    "current files from the leader, then run `scontrol reconfigure`",
                    source=source,
                )
                return
            if configure.is_same_config(reading.fingerprint, cluster.fingerprint) is False:
                log.warning(
                    "local configuration files are newer than the cluster's configuration; run `scontrol reconfigure`",
                    source=source,
                )
                return
            self._adopt(reading)
            self._notify_actors()

    def reload_managed(self) -> None:
        """Adopt the cached cluster configuration, and notify the nodes. Raises ConfigError, StartupError or OSError."""
        with self.lock:
            self._adopt(self._read_and_validate())
            self._system.beside(self._notify_nodes, "notifies nodes of the new configuration")

    def _read_and_validate(self) -> LoadedConfig:
        """Clear the user cache, reload the keys, and read and validate the configuration files."""
        name_service.clear_cache()
        reload_keys(self._system.env.authority)
        config = self._load()
        self._check(config)
        reading, previous = configure.prepare_config(config), self._system.env.reading
        if previous is not None and reading.fingerprint != previous.fingerprint:
            check_file_not_empty(config)
        return reading

    def _adopt(self, reading: LoadedConfig) -> None:
        """Make the loaded configuration active, except for settings that need a restart, which are logged."""
        env = self._system.env
        previous = env.config
        if previous.host_role:  # The list follows the Raft membership, so it needs no restart.
            previous = replace(previous, controllers=reading.config.controllers)
        for change in diff_configs(previous, reading.config):
            if change.needs_restart:
                log.warning(
                    "restart the controller to apply the changed setting",
                    key=change.key,
                    now=hide_secret(change.key, change.old),
                    then=hide_secret(change.key, change.new),
                )
        if env.reading is None or reading.config.log_level != env.reading.config.log_level or env.log_level_set:
            LEVELS.set(reading.config.log_level)
        env.log_level_set = env.published.has_other_files = False
        env.config, env.reading = effective_config(previous, reading.config), reading
        name_service.set_lifetimes(env.config)
        client_conf.write(env.config)
        for warning in reading.config.warnings:
            log.warning("configuration warning", oddity=warning)
        log.info("controller reconfigured", source=reading.config.slurm_conf or reading.config.source or "defaults")

"""A controller's part in the managed configuration: committing changes and following the replicated state.

A change is one Configure command that carries both the new text and the settings derived from it, so it takes effect
entirely or not at all. Each controller then writes the text to its cache and reloads.
"""

import os
import threading
import time
from collections.abc import Callable
from typing import Any

import structlog
from msgspec.structs import replace

from flurm.app import client_conf
from flurm.app.controller_accounts import ControllerAccounts
from flurm.app.controller_keys import ControllerKeys
from flurm.app.host_names import HostNames
from flurm.app.reconfigure import ConfigReloader
from flurm.app.release_sync import ReleaseSync
from flurm.app.startup import StartupError, discover_site_plugins
from flurm.bridge import configure, runtime_changes
from flurm.bridge.cluster_config import current_cluster_config
from flurm.bridge.host_addresses import current_table
from flurm.config import Config, ConfigError, load
from flurm.config.load import reload_with
from flurm.config.managed import rules
from flurm.config.managed.cache import DEFAULT_TEXT, SOURCE_NAME, ClusterConfig, read_cache
from flurm.config.reconfigure import keys_needing_restart
from flurm.config.toml_source import TomlSource
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha import proposals
from flurm.controller.ha.config_sync import is_config_stale
from flurm.core import configuration
from flurm.core.commands import Configure
from flurm.core.effects import Rejected
from flurm.core.nodes.numbering import is_dynamic
from flurm.core.records.cluster import Cluster, ConfigRevision
from flurm.sched.diagnostics.stranded import describe_lockout, describe_stranded_jobs
from flurm.slurm import name_service
from flurm.storage.errors import StorageError
from flurm.util.supervised_threads import ServiceThread
from protocol.hostlist import expand, fold, sort_hostnames

WATCH_INTERVAL_S, RETRY_DELAY_S = 0.2, 5.0
RECHECK_INTERVAL_S = 2.0
"""How often the host's files are checked, and failed steps retried, while the replicated state does not change."""

log = structlog.get_logger(__name__)


class ManagedConfig:
    """The replicated configuration as seen by one controller. It does nothing under a slurm.conf."""

    def __init__(self, system: ControllerSystem, reloader: ConfigReloader, stop: threading.Event) -> None:
        """Attach to a controller. `stop` is set when it shuts down."""
        self._system, self._env, self._reloader, self._stop = system, system.env, reloader, stop
        self._adopted: ClusterConfig | None = None
        self._names, self._keys = HostNames(self._env.config), ControllerKeys(stop)
        self._releases = ReleaseSync()
        self._accounts = ControllerAccounts(system)

    def start(self, is_caught_up: Callable[[], bool]) -> None:
        """Follow the changes that other controllers make, except while this one is replaying older log entries."""

        def watch() -> None:
            """Adopt each new revision and membership until the controller stops."""
            published, seen, recheck_s = self._env.published, None, 0.0
            while not self._stop.wait(WATCH_INTERVAL_S):
                if not is_caught_up():
                    self._keys.follow_outage(self._env.config)
                    continue
                state = published.cluster_index, published.members
                if state == seen and time.monotonic() < recheck_s:
                    continue
                seen, recheck_s = state, time.monotonic() + RECHECK_INTERVAL_S
                if self._env.config.host_role:
                    self._keys.follow_state(self._system)
                    self._sync_names()
                    if rollout := self._env.published.cluster.rollout:
                        self._releases.follow(self._env.config, rollout.id)
                    self._accounts.follow_state()
                if self.sync():
                    self._stop.wait(RETRY_DELAY_S)

        if self._env.config.host_role or (self._env.peers is not None and self._env.config.cluster_text is not None):
            ServiceThread("keeps the cluster configuration current", watch).start()

    @property
    def has_uncommitted_defaults(self) -> bool:
        """Whether this controller started from empty state, and the settings that it cached then are not committed."""
        config, history = self._env.config, self._env.published.cluster.config_history
        return config.host_role is None and not history and config.cluster_text not in (None, DEFAULT_TEXT)

    def sync(self) -> str:
        """Cache and adopt the latest revision and controller list. Log and return any problem."""
        if (env := self._env).config.cluster_text is None:
            return ""
        try:
            with self._reloader.lock:
                if (current := self._commit_seed() or self._current()) == self._adopted:
                    return ""
                if current != read_cache(env.config.state_dir):
                    # This controller must be able to start from its cache.
                    discover_site_plugins(reload_with(env.config, current))
                    client_conf.write_cache(env.config.state_dir, current)
                controllers = env.config.controllers if env.config.host_role else ()
                running = ClusterConfig(env.config.cluster_text or "", current.revision, controllers)
                if replace(current, uses_tls=False, plain_nodes=()) != replace(running, is_seed=env.config.is_seed):
                    self._reloader.reload_managed()
                self._reapply_if_overwritten()
                self._adopted = current
        except (ConfigError, StartupError, StorageError, OSError) as error:
            log.error("cannot apply the cluster configuration on this controller", reason=str(error))
            return str(error)
        return ""

    def change(self, revision: ConfigRevision, *, dry_run: bool, force: bool) -> dict[str, Any]:
        """Validate and commit a revision. Return the keys that need a `restart`, and any `warnings`.

        `force` allows a change that ends or strands jobs. Raises ConfigError.
        """
        cluster, current = self._env.published.cluster, self._current()
        if conflict := configuration.check_base_revision(cluster, revision.number - 1):
            raise _refusal(conflict.text)
        if current.is_seed:
            raise _refusal("the first revision is still being committed; try again")
        rules.check_cluster_text(revision.text, current.text)
        running = self._env.config
        config = reload_with(running, replace(current, text=revision.text))
        # The host's own keys may hide a mistake that would stop the other hosts.
        before, after = (self._load_for_other_host(text) for text in (current.text, revision.text))
        for key in rules.FIXED_KEYS if running.host_role else ("cluster_name", "slurm_user"):
            if getattr(before, key) != getattr(after, key):
                raise _refusal(f"{key} cannot be changed after the cluster was created")
        _check_declared_nodes(running, config, cluster)
        command, warnings = self._build_command(config, revision, cluster)
        warnings += _check_outcome(cluster, command, force=force)
        known_problems = _check_node_names(running, cluster)
        warnings += [warning for warning in _check_node_names(config, cluster) if warning not in known_problems]
        warnings += [warning for warning in config.warnings if warning not in running.warnings]
        warnings += [
            f"{key} is also set in {running.source}, which takes precedence on this host"
            for key in TomlSource.read(running.source).table
            if getattr(before, key, None) != getattr(after, key, None) and key not in rules.HOST_KEYS
        ]
        if not dry_run:
            self._commit(command)
            if problem := self.sync():
                warnings.append(f"this controller cannot apply the change yet: {problem}")
        restart = [key for key in keys_needing_restart(running, config) if key not in ("controllers", "slurmd")]
        return {"restart": restart, "warnings": warnings}

    def _sync_names(self) -> None:
        table = current_table(self._env.published.cluster, self._current().controllers, int(time.time()))
        self._names.follow(table.digest, lambda: table)

    def _reapply_if_overwritten(self) -> None:
        """Commit the settings again if a concurrent `scontrol reconfigure` stored those of the previous revision."""
        reading, cluster = self._env.reading, self._env.published.cluster
        if (
            reading is not None
            and reading.config.is_managed
            and self._env.published.is_active_leader
            and not self._env.published.is_starting
            and not is_config_stale(reading, cluster)
            and configure.is_same_config(reading.fingerprint, cluster.fingerprint) is False
        ):
            now_s = int(time.time())
            command = configure.build_reconfigure_command(reading, self._env.config, now_s=now_s, keep_changes=False)
            self._commit(runtime_changes.preserve_unless_redefined(command, reading.config, cluster))

    def _current(self) -> ClusterConfig:
        config, published = self._env.config, self._env.published
        return replace(current_cluster_config(config, published.cluster, published.members), is_seed=config.is_seed)

    def _load_for_other_host(self, text: str) -> Config:
        host = {"host_role": "node", "state_dir": self._env.config.state_dir}
        return load(None, overrides=host, cluster=ClusterConfig(text))

    def _build_command(self, config: Config, revision: ConfigRevision, cluster: Cluster) -> tuple[Configure, list[str]]:
        """Return the command for a revision, and a warning if it discards what scontrol has changed."""
        try:
            discover_site_plugins(config)
            reading = configure.prepare_config(config)
        except (StartupError, OSError) as error:
            raise _refusal(str(error)) from error
        command = configure.build_reconfigure_command(
            reading, self._env.config, now_s=revision.time_s, keep_changes=False
        )
        is_reset = runtime_changes.redefines(command, cluster)
        command = runtime_changes.preserve_unless_redefined(command, config, cluster).with_(revision=revision)
        reset = "the change redefines nodes or partitions, so it resets what `scontrol` has changed in them"
        return command, [reset] if is_reset else []

    def _commit_seed(self) -> ClusterConfig | None:
        """Commit the settings with which the cluster was created, if necessary, and return the new cache."""
        config, cluster = self._env.config, self._env.published.cluster
        if not ((config.is_seed or self.has_uncommitted_defaults) and self._env.published.has_live_version):
            return None
        if not config.is_seed and self._env.peers is not None and (reading := self._env.reading) is not None:
            if cluster.fingerprint and not configure.is_same_config(reading.fingerprint, cluster.fingerprint):
                return ClusterConfig()  # Only this controller is new. The cluster keeps its policy.
            if not (cluster.fingerprint and self._env.published.is_active_leader):
                return None
        current, number = self._current(), configuration.latest_revision(cluster)
        if not number or cluster.config_history[-1].text != current.text:
            number += 1
            summary = "init" if config.is_seed else "start"
            revision = ConfigRevision(number, current.text, os.getuid(), config.slurm_user, int(time.time()), summary)
            self._commit(self._build_command(config, revision, cluster)[0])
        return replace(current, revision=number, is_seed=False)

    def _commit(self, command: Configure) -> None:
        """Commit a command through the leader, and wait until this controller has its revision too."""
        published = self._env.published
        try:
            reply = proposals.propose(self._system, command, lambda: published.is_alone or self._stop.is_set())
        except proposals.UnconfirmedCommandError as error:
            raise _refusal(str(error)) from error
        if isinstance(reply, Rejected):
            raise _refusal(reply.text or reply.code.value)
        deadline_s = time.monotonic() + proposals.TIMEOUT_S
        while command.revision and configuration.latest_revision(published.cluster) < command.revision.number:
            if time.monotonic() > deadline_s or self._stop.wait(0.01):
                return


def _check_declared_nodes(running: Config, config: Config, cluster: Cluster) -> None:
    """Raise ConfigError if declaring a node would replace a working one with the defaults of 1 CPU and 1 MiB."""
    if running.embedded_node and not config.embedded_node and config.host_role is None:
        raise _refusal("this machine would no longer run jobs; run `flurm init` before you name other nodes")
    for declared in config.nodes:
        node = cluster.nodes.get(declared.name)
        if node is not None and is_dynamic(node) and declared.real_memory_mib == 1:
            raise _refusal(
                f"{node.name} registers its own hardware; change it under [flurm.slurmd] in its flurm.toml, or "
                f"declare it fully: address={node.address}, cpus={node.cpus}, memory={node.real_memory_mib}"
            )


def _check_node_names(config: Config, cluster: Cluster) -> list[str]:
    """Return warnings about nodes that a topology omits, and about unknown names, which may still join."""
    nodes = {node.name: node.topology for node in cluster.nodes.values() if is_dynamic(node)}
    nodes |= {node.name: node.topology for node in config.nodes}
    members = {f"partition {partition.name}": set(partition.nodes) for partition in config.partitions}
    warnings = []
    for topology in config.topologies:
        names = members[f"topology {topology.name}"] = {name for unit in topology.units for name in expand(unit.nodes)}
        if topology.units and (omitted := [name for name in nodes.keys() - names if not nodes[name]]):
            warnings.append(f"topology {topology.name} omits these nodes: {fold(sort_hostnames(omitted))}")
    for owner, names in members.items():
        if unknown := list(names - nodes.keys()):
            warnings.append(f"{owner} names nodes that have not joined the cluster: {fold(sort_hostnames(unknown))}")
    return warnings


def _check_outcome(cluster: Cluster, command: Configure, *, force: bool) -> list[str]:
    """Try a command on the current state. Raise ConfigError if it is rejected, or harms jobs without `force`."""
    outcome = configuration.configure(cluster, command)
    if isinstance(outcome.reply, Rejected):
        raise _refusal(outcome.reply.text or outcome.reply.code.value)
    lost = sorted(configuration.unfinished_jobs(cluster) - configuration.unfinished_jobs(outcome.cluster))
    if lost and not force:
        raise _refusal(
            f"the change would end {len(lost)} job(s), starting with job {lost[0]}, whose node or partition would not "
            "exist; --force allows that"
        )
    stranded = describe_stranded_jobs(cluster, outcome.cluster, name_service.groups_of)
    if stranded and not force:
        raise _refusal(f"after the change, {stranded}; --force allows that")
    warnings = [f"the change ends {len(lost)} job(s)" if lost else None, stranded]
    return [*filter(None, warnings), *describe_lockout(cluster, outcome.cluster, name_service.groups_of)]


def _refusal(text: str | None) -> ConfigError:
    return ConfigError(text or "the change was refused", file=SOURCE_NAME)

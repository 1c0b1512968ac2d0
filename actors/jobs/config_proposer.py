"""The actor that proposes this controller's configuration before the leader's other job commands.

Casts: BecameActiveLeader and MachineVersionChanged from the state manager.
Effects: proposes Configure and publishes `configured_for`. It then casts ConfigProposed to the job manager, which holds
commands back until then, and passes BecameActiveLeader on to the other job workers.
"""

from typing import Any

import structlog

from flurm.bridge import configure, runtime_changes
from flurm.bridge.released_fields import for_machine_version
from flurm.controller import messages as m
from flurm.controller.ha.config_sync import is_config_stale
from flurm.controller.names import CALENDAR, HOOK_RUNNER, JOB_MANAGER, JOB_TIMERS, LEASE_MANAGER, TRIGGER_MONITOR
from flurm.controller.worker import Worker
from flurm.core.records.cluster import Cluster
from flurm.otp import Ok

Message = m.BecameActiveLeader | m.MachineVersionChanged

log = structlog.get_logger(__name__)


class ConfigProposer(Worker[Message, None]):
    """Applies this controller's configuration to the cluster when it becomes the leader."""

    task = "applying the cluster configuration"

    def init(self, args: dict[str, Any]) -> Ok:
        """Repeat a notification that the state manager sent before this process started."""
        published = self.published
        if published.is_active_leader and not published.is_configured_leader:
            is_new_term = published.configured_for[0] != published.applied.term
            self.cast(self.pid, m.BecameActiveLeader() if is_new_term else m.MachineVersionChanged())
        else:
            self.cast(JOB_MANAGER, m.ConfigProposed())
        return super().init(args)

    def handle(self, message: Message, state: None) -> None:
        """Propose the configuration, including the settings that an older state machine version left out."""
        if not isinstance(message, Message):
            m.reject_unknown(message)
        applied, is_leader = self.published.applied, self.published.is_active_leader
        try:
            if is_leader:
                self._configure(applied.cluster)
        finally:  # A configuration that cannot be applied must not stop all other commands.
            if is_leader:
                self.published.configured_for = applied.term, applied.cluster.machine_version
            self.cast(JOB_MANAGER, m.ConfigProposed())
            if is_leader and isinstance(message, m.BecameActiveLeader):
                for worker in (HOOK_RUNNER, TRIGGER_MONITOR, CALENDAR, LEASE_MANAGER, JOB_TIMERS):
                    self.cast(worker, message)

    def _configure(self, cluster: Cluster) -> None:
        """Propose this controller's configuration, unless it is already applied or older than the cluster's."""
        reading = self.system.env.reading
        if reading is not None and reading.config.is_managed and is_config_stale(reading, cluster):
            return  # This controller is about to adopt the latest revision.
        if reading is not None and self.system.env.peers is not None and is_config_stale(reading, cluster):
            log.error(
                "local configuration files are older than the cluster's configuration and are ignored; copy the "
                "current files from another controller, then run `scontrol reconfigure`",
                source=reading.config.source,
            )
            return
        config, now_s = self.system.env.config, int(self.now_s())
        if reading is None:
            command = configure.build_configure_command(config, now_s=now_s, keep_changes=True)
        else:
            command = configure.build_reconfigure_command(reading, config, now_s=now_s, keep_changes=True)
        command = runtime_changes.preserve(command, reading.config if reading else config, cluster)
        command = for_machine_version(command, cluster.machine_version)
        if not runtime_changes.is_applied(command, cluster):
            self.propose(command)

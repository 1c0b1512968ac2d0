"""A managed controller's own part in `flurm cluster rotate-keys`."""

import os
import time
from pathlib import Path

import structlog

from flurm.app.key_sync import RETRY_DELAY_S, KeySync
from flurm.config import Config, munge_key_path
from flurm.config.auth import supplied_jwt_key_path
from flurm.config.key_file import key_id
from flurm.config.munge_key import SYSTEM_KEY
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha import proposals
from flurm.controller.join.credential import HostCredential
from flurm.controller.join.tokens import CONTROLLER
from flurm.core.commands import EnrolHost
from flurm.core.nodes.host_credentials import is_rotating
from flurm.core.records.cluster import EnrolledHost, format_host_id

CUT_OFF_S = 2.0

log = structlog.get_logger(__name__)


class ControllerKeys(KeySync):
    """The keys of a controller, which learns of a rotation from the replicated state."""

    _enrolled: tuple[EnrolledHost | None, str, bool] | None = None
    """The record and key ID of this controller, and whether it is automatic, when they last needed no change."""
    _cut_off_since_s: float | None = None

    def follow_outage(self, config: Config) -> None:
        """Ask for new keys while the controller stays without a leader, as it does after it has missed a new CA."""
        self._cut_off_since_s = self._cut_off_since_s or time.monotonic()
        if config.host_role and time.monotonic() > self._cut_off_since_s + CUT_OFF_S:
            self.check(config, is_urgent=False)

    def follow_state(self, system: ControllerSystem) -> None:
        """Keep a controller's credential enrolled, and its keys current."""
        self._cut_off_since_s = None
        config, cluster, now_s = system.env.config, system.env.published.cluster, time.time()
        key = system.env.join_server and system.env.join_server.munge_key
        if not key:
            return
        current, rotation = key_id(key), cluster.key_rotation
        host = cluster.hosts.get(format_host_id(CONTROLLER, config.member_name))
        is_automatic = config.is_automatic_host
        if host and host.is_leaving and is_automatic:
            return
        if host and host.sealed_keys and rotation and rotation.old_key_id == current:
            self.check(config, is_urgent=rotation.is_running(now_s) and not self._problem)
        elif not is_rotating(cluster, now_s) and (host, current, is_automatic) != self._enrolled:
            self._run(lambda: self._enrol_controller(system, host, current, is_automatic))

    def _enrol_controller(
        self, system: ControllerSystem, known: EnrolledHost | None, current: str, is_automatic: bool
    ) -> None:
        """Store this controller's credential, unless it is `known`. Its TLS certificate vouches for the command."""
        config, now_s = system.env.config, int(time.time())
        # Placement needs the record of an automatic host even if that cannot take new keys.
        if (path := find_fixed_key(config)) and not (is_automatic or (known and known.is_automatic)):
            log.info("this controller cannot take part in `flurm cluster rotate-keys`", key=path)
            self._enrolled = known, current, is_automatic
            return
        if (credential := HostCredential.load(config.state_dir)) is None:
            (credential := HostCredential()).save(config.state_dir)
        host = (known or EnrolledHost(CONTROLLER, config.member_name, "", 0, b"", "")).with_(
            public_key=credential.public_key, key_id=current, is_automatic=is_automatic, has_fixed_keys=bool(path)
        )
        if host == known:
            self._enrolled, self._delay_s = (known, current, is_automatic), RETRY_DELAY_S
            return
        host = host.with_(address=config.slurmctld_host, enrolled_s=now_s, sealed_keys=b"", is_leaving=False)
        try:
            proposals.propose(system, EnrolHost(now_s=now_s, host=host), self._stopped.is_set)
        except proposals.UnconfirmedCommandError as error:
            log.info("cannot enrol this controller's credential yet; will retry", reason=str(error))


def find_fixed_key(config: Config) -> str | None:
    """Return the path of a key file that this controller must not or cannot replace."""
    paths = filter(None, (munge_key_path(config), supplied_jwt_key_path(config)))
    return next((path for path in paths if path == SYSTEM_KEY or not os.access(Path(path).parent, os.W_OK)), None)

"""A simulated controller with accounting, configuration reloads, a readiness check and real routing of peer calls."""

import shutil
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NoReturn

from msgspec.structs import replace

from flurm.app import admin_requests
from flurm.app.peering import MONITOR_INTERVAL_S, Peering
from flurm.app.reconfigure import ConfigReloader
from flurm.app.startup import StartupError
from flurm.bridge import configure
from flurm.bridge.admin_requests import AdminRequest
from flurm.config import Config, ConfigError
from flurm.controller import messages as m
from flurm.controller.accounting.embedded import EmbeddedBackend
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.ha.bootstrap import MembershipBootstrap
from flurm.controller.ha.readiness import ReadinessGate
from flurm.controller.ha.staleness import StalenessTracker
from flurm.controller.names import JOB_MANAGER
from flurm.controller.rpc import forwarding
from flurm.core.effects import Rejected, Reply
from flurm.core.records.cluster import ConfigRevision
from flurm.otp.runtime.sim import Simulation
from flurm.simulation.tree.controller import SITE_CHILDREN, TREE_SPEC, SimController, SimPeerResponder
from flurm.simulation.tree.disk import SimStore
from flurm.simulation.tree.network import SimExchange, SimNetwork, SimPeers
from supervisors import flurm_sup

COMMIT_TIMEOUT_S = 60.0


class SitePeers(SimPeers):
    """A simulated peer transport that also reports which members it hears from."""

    _names: tuple[str, ...] = ()

    def set_members(self, members: dict[str, str]) -> None:
        """Remember the names of the other members."""
        self._names = tuple(members)

    def status(self) -> dict[str, Any]:
        """Return for each other member how long ago it was heard: just now if it is connected, or else never."""
        return {name: SimpleNamespace(heard_s_ago=0.0 if self._hears(name) else None) for name in self._names}

    def _hears(self, name: str) -> bool:
        return bool(self._get_controller(name).is_up) and self._network.can_reach(name, self.member)

    def call_at(self, to: str, address: str, kind: str, payload: bytes, timeout_s: float) -> bytes:
        """Call a controller that need not be a member. Simulated hosts are found by name."""
        return self.call(to, kind, payload, timeout_s)


class SimPeering(Peering):
    """The real routing of calls from other controllers, without sockets."""

    def __init__(self, system: Simulation[ControllerEnvironment]) -> None:
        """Route calls to the services of `system`."""
        assert system.env.peers is not None
        self._system, self._listener, self.peers = system, system.env.listener, system.env.peers

    def serve(self, sender: str, kind: str, payload: bytes, exchange: SimExchange) -> None:
        """Pass a call to its handler, which answers on `exchange`."""
        responder: Any = SimPeerResponder(exchange)
        self._serve(sender, kind, payload, responder)


class SiteController(SimController):
    """A controller host of the simulated site. It takes the place of `flurm.app.application.Application`."""

    tree_spec = replace(
        TREE_SPEC,
        children=(*TREE_SPEC.children, *(c for c in flurm_sup.SPEC.children if c.id in SITE_CHILDREN)),
    )
    peers_class = SitePeers

    def __init__(self, config: Config, network: SimNetwork, directory: Path, world: Any) -> None:
        """Create a powered-off host. `config` is its configuration in the basic simulation."""
        super().__init__(config, network, directory, world)
        self._basic_config = config
        self._peer_calls: list[SimExchange] = []

    @property
    def is_voting(self) -> bool:
        """Whether the controller is running, is a voter and has intact storage."""
        status = self.published.consensus
        return self.has_started and status is not None and not status.not_voting and self.name in status.voters

    def load_config(self) -> Config:
        """Read the current revision of the site's configuration."""
        config: Config = self.world.site_config.load(self._basic_config)
        return config

    def wipe(self, *, is_new_member: bool = False) -> None:
        """Power off the host and replace its disk with an empty one. A new member waits to be added."""
        self.lose_power()
        self.disk.lose_power()
        shutil.rmtree(self.directory)
        self.directory.mkdir()
        self.start_error = None
        if is_new_member:
            self._basic_config = replace(self._basic_config, raft_bootstrap=False)
        self.world.occurrences["wiped disk"] += 1

    def _open_store(self) -> SimStore:
        """Open the state directory, with self-repair only if a fault has corrupted it."""
        is_corrupted = self.name in self.world.corrupted_controllers
        return SimStore(self.directory, self.disk, rejoin_as=self.name if is_corrupted else None)

    def _build_environment(self, system: Simulation[ControllerEnvironment], store: SimStore) -> None:
        self.config = self.load_config()
        super()._build_environment(system, store)
        system.env.listener.refuse()
        system.env.reading = configure.prepare_config(self.config)
        system.env.accounts = EmbeddedBackend(system)
        system.env.deferred_history.connect(system.env.accounts)
        self._reloader = ConfigReloader(system, self.load_config, self._commit_configuration, lambda config: None)
        system.beside(lambda: self._run_monitors(system))

    def _run_monitors(self, system: Simulation[ControllerEnvironment]) -> None:
        """Poll the monitors that admit clients and record the initial members, once the tree has started."""
        env = system.env
        assert env.peers is not None
        monitors = (
            StalenessTracker(env.published, env.clock),
            ReadinessGate(self.name, env.listener, env.peers, env.published, env.clock),
            MembershipBootstrap(system, env.peers),
        )
        while True:
            system.sleep(MONITOR_INTERVAL_S)
            for monitor in monitors if self.has_started else ():
                monitor.tick()

    def lose_power(self, keep_unsynced: bool = False) -> None:
        """Stop the controller abruptly. Queued accounting events that are not in a file are lost."""
        system = self.system
        super().lose_power(keep_unsynced)
        if system is not None and system.env.accounts is not None:
            system.env.accounts.store.close()
        while self._peer_calls:
            self._peer_calls.pop().disconnect()

    def handle_peer_call(self, sender: str, kind: str, payload: bytes, exchange: SimExchange) -> bool:
        """Handle a call from another controller. Return False if it cannot be accepted."""
        system = self.system
        if system is None or kind == forwarding.FORWARD_CALL:
            return super().handle_peer_call(sender, kind, payload, exchange)
        self._peer_calls = [*(call for call in self._peer_calls if not call.is_closed), exchange]
        system.beside(lambda: SimPeering(system).serve(sender, kind, payload, exchange))
        return True

    def handle_admin_request(self, request: AdminRequest) -> Reply:
        """Execute an administrative request, such as `scontrol reconfigure`."""
        assert self.system is not None
        return admin_requests.execute_admin_request(request, self.system)

    def reconfigure(self) -> Reply:
        """Reload the configuration on this controller and on its peers."""
        return self._reloader.reconfigure()

    def change_config(self, revision: ConfigRevision, *, dry_run: bool, force: bool) -> NoReturn:
        """Raise ConfigError, because a simulated site manages its own configuration."""
        raise ConfigError("a simulated cluster has no managed configuration")

    def reload_as_follower(self) -> None:
        """Reload the configuration after another controller has reconfigured the cluster."""
        self._reloader.reload_as_follower()

    def _commit_configuration(self, reading: configure.LoadedConfig) -> Reply:
        assert self.system is not None
        config, now_s = self.system.env.config, int(self.clock.now_s())
        command = configure.build_reconfigure_command(reading, config, now_s=now_s, keep_changes=False)
        reply: Reply | m.Unavailable = self.system.call(JOB_MANAGER, m.Request(command), COMMIT_TIMEOUT_S)
        if isinstance(reply, m.Unavailable | Rejected):
            raise StartupError(f"the configuration could not be stored: {reply}")
        return reply

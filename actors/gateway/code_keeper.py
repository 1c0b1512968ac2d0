"""The actor that has this controller's gateway maintain the code snapshots, on every controller that stores any.

Infos    Tick; Maintained, from its thread
Effects  a request to the gateway, which deletes expired snapshots and copies needed ones to the peers that lack them
"""

from dataclasses import dataclass
from pathlib import Path

import msgspec
import structlog

from flurm.controller import messages as m
from flurm.controller.worker import Worker
from flurm.net.gateway_client import GatewayError, cluster_gateway
from flurm.raft.records import Configuration
from flurm.storage import code_store
from protocol.code_snapshots import MAINTENANCE_PATH

INTERVAL_S, RETRY_S, MAX_DURATION_S = 3600, 15, 3600

log = structlog.get_logger(__name__)


class Maintained(msgspec.Struct, frozen=True):
    """The end of a round of maintenance, with what it could not do."""

    problems: tuple[str, ...] = ()


@dataclass
class State:
    """When the next round is due, and the membership at the start of the last one."""

    members: Configuration | None = None
    due_s: float = 0.0
    is_running: bool = False
    failures: int = 0


class CodeKeeper(Worker[m.Tick | Maintained, State]):
    """Starts a round once an hour, after a change of the membership, and with a growing delay after a failure."""

    task = "maintaining code snapshots"
    tick_s = 5

    def initial_state(self) -> State:
        return State()

    def handle(self, message: m.Tick | Maintained, state: State) -> None:
        """Start a round if one is due, or schedule the next."""
        match message:
            case m.Tick():
                members = self.published.members
                if not state.is_running and (members != state.members or self.monotonic_s() >= state.due_s):
                    self.system.beside(self._run_round, "maintains code snapshots")
                    state.members, state.is_running = members, True
            case Maintained(problems):
                if problems and not state.failures:
                    log.warning("cannot maintain the code snapshots; retrying", reason="; ".join(problems))
                delay_s = min(RETRY_S << min(state.failures, 8), INTERVAL_S) if problems else INTERVAL_S
                # A learner's vote waits for its copies. It may have been starting, or unknown to the gateway.
                if self.published.members.learners:
                    delay_s, state.failures = 0, 0
                state.due_s, state.is_running = self.monotonic_s() + delay_s, False
                state.failures = state.failures + 1 if problems else 0
            case _:
                m.reject_unknown(message)

    def _run_round(self) -> None:
        problems: tuple[str, ...] = ("an unexpected error occurred",)
        try:
            problems = self._ask_gateway()
        except (GatewayError, OSError) as error:
            problems = (str(error),)
        finally:
            self.system.info(self.pid, Maintained(problems))

    def _ask_gateway(self) -> tuple[str, ...]:
        config = self.system.env.config
        if not code_store.owners(Path(config.state_dir)):
            return ()
        gateway = cluster_gateway(config, self.system.env.authority.signer)
        endpoint = dict(zip(config.members(), gateway.endpoints, strict=False)).get(config.member_name)
        own = gateway.only(endpoint) if config.gateway_port and endpoint else gateway
        reply = own.request("POST", MAINTENANCE_PATH, timeout_s=MAX_DURATION_S)
        return msgspec.json.decode(reply, type=tuple[str, ...])

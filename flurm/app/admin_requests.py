"""Execution of administrative requests to the controller, such as `scontrol reconfigure` and `shutdown`.

The requests are defined in `flurm.bridge.admin_requests`.
"""

import structlog

from flurm.bridge.admin_requests import (
    AdminRequest,
    Notify,
    ReadAccounts,
    Reconfigure,
    SetDebugFlags,
    SetLogLevel,
    Show,
    Shutdown,
    TakeOver,
)
from flurm.config.debug_levels import MAX_DEBUG_LEVEL
from flurm.config.effective_values import format_updated_debug_flags, with_slurm_setting
from flurm.controller import messages as m
from flurm.controller.agent import node_rpcs
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha import membership
from flurm.controller.ha.membership import Membership
from flurm.controller.names import NODE_AGENT
from flurm.core.effects import Done, NotifyJob, Rejected, Reply
from flurm.core.records.enums import Refusal
from flurm.util.log_levels import LEVELS

log = structlog.get_logger(__name__)


def execute_admin_request(request: AdminRequest, system: ControllerSystem) -> Reply:
    """Execute an administrative request and return its reply. Slow work continues in the background."""
    env = system.env
    match request:
        case Reconfigure():
            return env.control.reconfigure()
        case ReadAccounts(updates) if env.accounts is not None:
            env.accounts.on_registry_changed(updates)
        case TakeOver():
            return _take_over(system)
        case Shutdown():
            system.beside(lambda: _shut_down(request, system), "shuts down the controller")
        case SetLogLevel(level, number):
            LEVELS.set(level)
            _set_config_text("SlurmctldDebug", str(min(number, MAX_DEBUG_LEVEL)), system)
            env.log_level_set = True
        case SetDebugFlags(plus, minus):  # Only displayed: FLURM logs by module, not by flag.
            _set_config_text("DebugFlags", format_updated_debug_flags(env.config, plus, minus), system)
        case Show(key, text):
            _set_config_text(key, text, system)
        case Notify(job_id, text):  # Use a thread, because connection handlers must not message the node actors.
            message = m.ExecuteEffects((NotifyJob(job_id, text),))
            system.beside(lambda: system.cast(NODE_AGENT, message), "delivers an `scontrol notify` message to a job")
    return Done()


def _take_over(system: ControllerSystem) -> Reply:
    """Make this controller the leader (`scontrol takeover`), or return a rejection."""
    if system.env.peers is None:
        return Rejected(Refusal.DISABLED)
    try:
        Membership(system).take_over()
    except membership.MembershipChangeError as error:
        log.error("leadership takeover failed", reason=str(error))
        return Rejected(Refusal.INTERNAL, str(error))
    return Done()


def _shut_down(request: Shutdown, system: ControllerSystem) -> None:
    """Shut down the node daemons if requested, then ask this controller to stop."""
    if request.nodes:
        node_rpcs.shut_down_node_daemons(system.env.published.cluster, system.env)
    system.env.control.request_stop(f"shutdown by uid {request.user_id}")


def _set_config_text(key: str, text: str, system: ControllerSystem) -> None:
    """Set a slurm.conf key of the in-memory configuration to the given text."""
    system.env.config = with_slurm_setting(system.env.config, key, text)

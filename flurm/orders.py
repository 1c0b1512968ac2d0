"""What a controller does with orders to itself (flurm.bridge.orders): `scontrol reconfigure`, `shutdown` and so on."""

from __future__ import annotations

import structlog

from actors import messages as m
from actors.environment import ControllerSystem
from actors.names import NODE_MANAGER
from actors.net import agent, members
from actors.net.members import Members
from flurm.bridge.orders import (
    Notify,
    Order,
    ReadAccounts,
    Reconfigure,
    SetDebugFlags,
    SetLogLevel,
    Show,
    Shutdown,
    TakeOver,
)
from flurm.config.debug_levels import LOUDEST
from flurm.config.texts import with_debug_flags, with_text
from flurm.core.effects import Done, NotifyJob, Rejected, Reply
from flurm.core.records.enums import Refusal
from flurm.log_levels import LEVELS

__all__ = ["carry_out"]

log = structlog.get_logger(__name__)


def carry_out(order: Order, system: ControllerSystem) -> Reply:
    """Do what an administrator asks of this controller; what takes long goes on beside the answer."""
    env = system.env
    match order:
        case Reconfigure():
            return env.control.reconfigure()
        case ReadAccounts() if env.accounts is not None:
            env.accounts.hear_of_changes()
        case TakeOver():
            return _take_over(system)
        case Shutdown():
            system.beside(lambda: _shut_down(order, system), "shuts down the controller")
        case SetLogLevel(level, number):
            LEVELS.set(level)
            _show("SlurmctldDebug", str(min(number, LOUDEST)), system)
            env.log_level_set = True
        case SetDebugFlags(plus, minus):  # FLURM logs by module, not by flag
            _show("DebugFlags", with_debug_flags(env.config, plus, minus), system)
        case Show(key, text):
            _show(key, text, system)
        case Notify(job_id, text):  # beside it: connection handlers do not talk to the node manager
            carry = m.Carry((NotifyJob(job_id, text),))
            system.beside(lambda: system.cast(NODE_MANAGER, carry), "delivers an `scontrol notify` message to a job")
    return Done()


def _take_over(system: ControllerSystem) -> Reply:
    if system.env.peers is None:
        return Rejected(Refusal.DISABLED)
    try:
        Members(system).take_over()
    except members.Refused as error:
        log.error("leadership takeover failed", reason=str(error))
        return Rejected(Refusal.INTERNAL, str(error))
    return Done()


def _shut_down(order: Shutdown, system: ControllerSystem) -> None:
    if order.nodes:
        agent.shut_down(system.env.published.cluster, system.env)
    system.env.control.request_stop(f"shutdown by uid {order.user_id}")


def _show(key: str, text: str, system: ControllerSystem) -> None:
    system.env.config = with_text(system.env.config, key, text)

"""REQUEST_REATTACH_TASKS: sattach joins a step that runs here, beside its srun.

The step's manager connects to it for input and output. Where it listens for the ends of tasks is noted in the spool.
"""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Any

import structlog

from actors.node_daemon import messages as m
from actors.node_daemon.environment import NodeSystem
from actors.node_daemon.exchange import CALL_TIMEOUT_S, Exchange, Response
from actors.node_daemon.srun_launch import host_of
from flurm.node import spool
from flurm.node.spec import StepKey
from flurm.node.srun_plan import opening_for
from flurm.node.streams import MOST_ATTACHED
from protocol.constants import MessageType
from protocol.credential import io_key
from protocol.errno import Errno
from protocol.messages.launch import ReattachTasks, ReattachTasksResponse
from protocol.stdio import MAX_INIT

__all__ = ["attach", "attached_to", "refuse"]

ATTACHED = "attached"

log = structlog.get_logger(__name__)


def attach(exchange: Exchange, system: NodeSystem) -> Response:
    """Say which tasks still run, and have their streams joined."""
    record: ReattachTasks = exchange.record
    settings, step, version = system.env.settings, record.step_id, exchange.frame.version
    known: tuple[StepKey, ...] = system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S)
    key = max((key for key in known if (key.job_id, key.step_id) == (step.job_id, step.step_id)), default=StepKey(0))
    directory = Path(settings.spool_dir) / key.name
    secret = io_key(record.slurm_cred) if record.io_key is None else record.io_key  # that of 24.11 is empty
    plan = spool.read_record(directory, spool.PLAN) or {}
    pids: dict[int, int] = {}
    if "srun" in plan and record.io_port and record.resp_port and len(secret or "") < MAX_INIT:
        host = host_of(exchange)
        io_port, resp_port = (ports[plan["node_id"] % len(ports)] for ports in (record.io_port, record.resp_port))
        who = {"host": host, "resp_port": resp_port, "version": version, "uid": exchange.identity.uid}
        try:
            spool.write_record(directory, ATTACHED, {"who": [*attached_to(directory), who][-MOST_ATTACHED:]})
        except FileNotFoundError:  # the step is over by now
            return refuse(Errno.ESLURM_INVALID_JOB_ID, system)
        except OSError as error:  # it would never hear that the tasks have ended
            log.warning(
                "cannot record the sattach connection in the spool directory; refusing it",
                step=key.name,
                reason=str(error),
            )
            is_telling = error.errno != errno.EPERM  # that is for who is not let in
            return refuse((is_telling and error.errno) or errno.EIO, system)
        pids = system.call(m.STEPS, m.Attach(key, (host, io_port), opening_for(plan, version, secret)), CALL_TIMEOUT_S)
    if not pids:
        return refuse(Errno.ESLURM_INVALID_JOB_ID, system)
    answer = ReattachTasksResponse(
        settings.node_name, 0, len(pids), list(pids), list(pids.values()), plan["argv"][:1] * len(pids)
    )
    return Response(MessageType.RESPONSE_REATTACH_TASKS, answer)


def refuse(number: int, system: NodeSystem) -> Response:
    """sattach takes no bare number for an answer."""
    return Response(
        MessageType.RESPONSE_REATTACH_TASKS, ReattachTasksResponse(system.env.settings.node_name, int(number))
    )


def attached_to(directory: Path) -> list[dict[str, Any]]:
    """Where those listen who have joined the step of this directory lately."""
    return list((spool.read_record(directory, ATTACHED) or {}).get("who", ()))

"""Logging of OTP-style progress, supervisor, crash and overload reports.

The fields follow OTP's `proc_lib` and `supervisor`, so they are familiar to Erlang users. A supervisor report has the
supervisor, the context, the reason and the offending child's specification. A crash report describes the process and
its linked neighbours. A termination report has the server's last message and its state, filtered by `format_status`.
"""

from typing import Any

import structlog

from flurm.otp.errors import describe

_log = structlog.get_logger("flurm.otp")
MAX_REPORTED_EVENTS = 10


def log_crash(process: Any, reason: Any) -> None:
    """Log an OTP-style crash report for an actor that exited abnormally."""
    _log.error(
        "internal actor process crashed",
        report="crash",
        initial_call=process.module.module_name(),
        pid=str(process.pid),
        registered_name=process.name,
        error_info=describe(reason),
        traceback=getattr(reason, "traceback", None),
        ancestors=[repr(ancestor) for ancestor in process.ancestors],
        message_queue_len=process.mailbox,
        links=[repr(linked) for linked in process.links],
        monitors=len(process.watching),
        trap_exit=process.trapping,
        status="starting" if process.starting else "running",
        handled=process.handled,
        neighbours=[_describe_neighbour(linked) for linked in process.links if linked is not process.parent],
    )


def log_termination(process: Any, reason: Any) -> None:
    """Log the last message, state and recent debug events of a server that exited abnormally."""
    _log.error(
        "internal actor is terminating after an error",
        report="terminate",
        label=("gen_server", "terminate"),
        name=repr(process),
        last_message=_truncated_repr(process.last_message),
        state=_truncated_repr(process.module.shown(process.state)),
        reason=describe(reason),
        log=list(process.debug.log)[-MAX_REPORTED_EVENTS:] if process.debug is not None and process.debug.log else [],
    )


def log_supervisor_error(name: str, context: str, reason: Any, spec: Any, pid: Any) -> None:
    """Log a supervisor report about a failed child.

    `context` is OTP's start_error, child_terminated, shutdown_error or shutdown.
    """
    _log.error(
        "supervisor reports a failure of one of its actors",
        report="supervisor",
        supervisor=name,
        error_context=context,
        reason=describe(reason),
        offender=describe_child(spec, pid),
    )


def log_child_started(name: str, spec: Any, pid: Any, *, restarted: bool) -> None:
    """Log that the supervisor `name` started an actor: at info level for a restart, otherwise debug."""
    log = _log.info if restarted else _log.debug
    log(
        "supervisor started an actor",
        report="progress",
        supervisor=name,
        started=describe_child(spec, pid),
        restarted=restarted,
    )


def log_overload(process: Any, queued: int) -> None:
    """Warn that a process's mailbox exceeds its size limit."""
    _log.warning("actor mailbox exceeds its size limit", process=repr(process), pid=str(process.pid), waiting=queued)


def describe_child(spec: Any, pid: Any) -> dict[str, Any]:
    """Return a child's pid and specification with the field names of OTP's reports."""
    return {
        "pid": str(pid),
        "id": spec.id,
        "mfargs": (spec.start if isinstance(spec.start, str) else repr(spec.start), sorted(spec.args)),
        "restart_type": spec.restart,
        "significant": spec.significant,
        "shutdown": spec.deadline_ms,
        "child_type": spec.kind,
    }


def _describe_neighbour(process: Any) -> dict[str, Any]:
    """Return the crash report fields for an actor that is linked to the crashed one."""
    return {
        "pid": str(process.pid),
        "registered_name": process.name,
        "initial_call": process.module.module_name(),
        "status": process.status,
        "message_queue_len": process.mailbox,
        "trap_exit": process.trapping,
    }


def _truncated_repr(value: Any, limit: int = 1000) -> str:
    """Return `repr(value)`, cut to `limit` characters plus "..." if it is longer."""
    text = repr(value)
    return text if len(text) <= limit else text[:limit] + "..."

"""Supervised actor processes with the semantics of Erlang/OTP.

Start with `gen_server` (how to write a process) and `specs` (how to supervise it). `runtime` runs processes, and
`upgrade` replaces their code without a restart. See docs/internals/actor-runtime.md.

This package knows nothing of clusters. It imports only general helpers such as `flurm.util` and `flurm.portable`.
"""

from flurm.otp.environment import Environment
from flurm.otp.errors import (
    CallError,
    CallTimeout,
    Crash,
    NoProcess,
    NotRunning,
    OtpError,
    Overloaded,
    ProcessDown,
    ProcessExit,
    Refused,
    SpecError,
    StartError,
    describe,
)
from flurm.otp.gen_server import Behaviour, GenServer
from flurm.otp.gen_statem import GenStatem
from flurm.otp.messages import (
    NO_REPLY,
    TIMEOUT,
    Down,
    Exit,
    GroupChanged,
    Ignore,
    MonitorRef,
    NoReply,
    Ok,
    Pid,
    Reply,
    Response,
    ResponseDown,
    RuntimeEvent,
    Stop,
    StopInit,
    Timeout,
)
from flurm.otp.ports import SystemPort
from flurm.otp.runtime.debugging import Downgrade
from flurm.otp.runtime.dispatcher import Dispatcher
from flurm.otp.runtime.sender import Sender
from flurm.otp.runtime.threads import System
from flurm.otp.runtime.timers import TimerRef
from flurm.otp.specs import (
    ALL_SIGNIFICANT,
    ANY_SIGNIFICANT,
    BRUTAL,
    INFINITY,
    NEVER,
    ONE_FOR_ALL,
    ONE_FOR_ONE,
    PERMANENT,
    REST_FOR_ONE,
    SIMPLE_ONE_FOR_ONE,
    SUPERVISOR,
    TEMPORARY,
    TRANSIENT,
    WORKER,
    Child,
    Supervisor,
)

__all__ = [
    "ALL_SIGNIFICANT",
    "ANY_SIGNIFICANT",
    "BRUTAL",
    "INFINITY",
    "NEVER",
    "NO_REPLY",
    "ONE_FOR_ALL",
    "ONE_FOR_ONE",
    "PERMANENT",
    "REST_FOR_ONE",
    "SIMPLE_ONE_FOR_ONE",
    "SUPERVISOR",
    "TEMPORARY",
    "TIMEOUT",
    "TRANSIENT",
    "WORKER",
    "Behaviour",
    "CallError",
    "CallTimeout",
    "Child",
    "Crash",
    "Dispatcher",
    "Down",
    "Downgrade",
    "Environment",
    "Exit",
    "GenServer",
    "GenStatem",
    "GroupChanged",
    "Ignore",
    "MonitorRef",
    "NoProcess",
    "NoReply",
    "NotRunning",
    "Ok",
    "OtpError",
    "Overloaded",
    "Pid",
    "ProcessDown",
    "ProcessExit",
    "Refused",
    "Reply",
    "Response",
    "ResponseDown",
    "RuntimeEvent",
    "Sender",
    "SpecError",
    "StartError",
    "Stop",
    "StopInit",
    "Supervisor",
    "System",
    "SystemPort",
    "Timeout",
    "TimerRef",
    "describe",
]

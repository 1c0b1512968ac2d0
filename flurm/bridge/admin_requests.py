"""Administrative requests that act on the controller process instead of the cluster state.

RPC handlers return them and `flurm.app.admin_requests` executes them. Their class and field names appear in audit
records.
"""

import msgspec

from protocol.messages import DbUpdateObject


class Reconfigure(msgspec.Struct, frozen=True):
    """A request to reload the configuration."""


class Shutdown(msgspec.Struct, frozen=True):
    """A request to stop the controller, and also the node daemons if `nodes` is set."""

    user_id: int
    nodes: bool


class SetLogLevel(msgspec.Struct, frozen=True):
    """A request to set the log level until the next reconfigure. `number` is the Slurm level to display."""

    level: str
    number: int


class SetDebugFlags(msgspec.Struct, frozen=True):
    """A request to add and remove displayed DebugFlags until the next reconfigure. Both fields are masks."""

    plus: int
    minus: int


class Show(msgspec.Struct, frozen=True):
    """A request to override the value of `key` in `scontrol show config` until the next reconfigure."""

    key: str
    text: str


class TakeOver(msgspec.Struct, frozen=True):
    """A request that this controller become the leader."""


class Notify(msgspec.Struct, frozen=True):
    """A request to deliver a message to a running job, or to the client that waits for its allocation."""

    job_id: int
    text: str


class ReadAccounts(msgspec.Struct, frozen=True):
    """A request to reload users, accounts, associations and QOS from the accounting daemon."""

    updates: tuple[DbUpdateObject, ...] = ()
    """The announced changes. Without any, everything is reloaded."""


AdminRequest = ReadAccounts | Reconfigure | Shutdown | SetLogLevel | SetDebugFlags | Show | TakeOver | Notify

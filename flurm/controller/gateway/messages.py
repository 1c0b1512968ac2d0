"""The names of the gateway's actors, and the values that pass between its process and the controller."""

import socket
from collections.abc import Callable
from typing import Any

import msgspec

from flurm.config.records import Config
from protocol.auth.identity import Identity

SUPERVISOR, KEEPER, GATEWAY = "flurm_gateway_sup", "flurm_gateway_keeper", "flurm_gateway"


class HttpError(Exception):
    """A refusal, which the client receives with this HTTP status. After 503, it tries the next controller."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class Caller(msgspec.Struct, frozen=True):
    """The verified user of a request."""

    uid: int
    gid: int
    name: str
    is_remote: bool = False
    """Whether the user has presented a personal credential, and not the cluster's."""
    is_daemon: bool = False
    """Whether the user is root or SlurmUser on a host of the cluster."""
    compared_name: str | None = None
    """The name to compare with those of jobs and files, or None if the user is only a uid (`flurm.util.user_names`)."""

    @property
    def identity(self) -> Identity:
        """The user as the sender of a Slurm request."""
        return Identity(self.uid, self.gid, name=self.compared_name)


class UiUser(msgspec.Struct, frozen=True):
    """The user of a connection to the web UI, and the client's address. It is sent first, as a line of JSON."""

    caller: Caller
    peer: tuple[str, int]


class Serve(msgspec.Struct, frozen=True):
    """The gateway's configuration, and with the first such message its listening socket."""

    config: Config
    listening: socket.socket | None = None

    def __repr__(self) -> str:
        return f"Serve({self.listening})"


class Run(msgspec.Struct, frozen=True):
    """The gateway's request to run `function(system, *args)` in the controller."""

    function: Callable[..., Any]
    args: tuple[Any, ...]

    def __repr__(self) -> str:
        """Leave out the arguments, which may hold secrets."""
        return f"Run({self.function.__name__})"


class Result(msgspec.Struct, frozen=True):
    """The reply to `Run`: the function's value, or its refusal."""

    value: Any = None
    error: HttpError | None = None

    def __repr__(self) -> str:
        return f"Result(error={self.error!r})"

"""The requests of `flurm notify`, a FLURM extension with which users manage their notification destinations."""

import msgspec

from protocol.request import Request


class AddRequest(msgspec.Struct, Request[None], tag="add", forbid_unknown_fields=True):
    """A request to store a destination of the caller. `target` is the secret URL, or a mail address."""

    name: str
    service: str
    target: str
    sends_output: bool = True

    def __repr__(self) -> str:
        return f"AddRequest(name={self.name!r}, service={self.service!r})"


class RemoveRequest(msgspec.Struct, Request[None], tag="remove", forbid_unknown_fields=True):
    """A request to delete a destination. Only an administrator may name another `owner`."""

    name: str
    owner: int | None = None


class ProbeRequest(msgspec.Struct, Request[None], tag="test", forbid_unknown_fields=True):
    """A request to send a test message to a destination of the caller."""

    name: str


class DestinationInfo(msgspec.Struct):
    """A destination without its secret, and the result of the last attempt to deliver to it."""

    name: str
    service: str
    host: str
    sends_output: bool
    is_allowed: bool
    attempts: int
    last_attempt_s: int
    last_error: str


class Listing(msgspec.Struct):
    """A user's destinations, and the entries of `notify_allow`."""

    destinations: list[DestinationInfo]
    allowed: list[str]


class ListRequest(msgspec.Struct, Request[Listing], tag="list", forbid_unknown_fields=True):
    """A request for a `Listing`. Only an administrator may name another `owner`."""

    owner: int | None = None


NotifyRequest = AddRequest | RemoveRequest | ProbeRequest | ListRequest

"""States and events of persistent connections (see `protocol.persist`)."""

from enum import Enum

import msgspec

from protocol import versions
from protocol.frame import Frame
from protocol.messages.dbd_messages import DbdFini
from protocol.messages.replies import PersistInit, PersistReply
from protocol.schema import Record
from protocol.versions import Version


class PersistTarget(Enum):
    """The kind of daemon that accepts a persistent connection, which sets its framing and message types."""

    ACCOUNTING = "accounting"
    CONTROLLER = "controller"


class PersistState(Enum):
    """The state of a persistent connection."""

    IDLE = "nothing was sent or received"
    OPENING = "the opening is under way: unanswered at the client, undecided at the server"
    OPEN = "messages may travel"
    CLOSED = "refused, or ended by either side"
    FAILED = "the stream makes no sense any more"


class FiniAction(Enum):
    """The action that a DBD_FINI message requests: commit, roll back or close."""

    COMMIT = "make the changes of this connection final"
    ROLLBACK = "forget the changes of this connection"
    CLOSE = "this connection ends"

    @classmethod
    def from_message(cls, fini: DbdFini) -> FiniAction:
        """Return the action that a DBD_FINI body requests."""
        if fini.close_conn:
            return cls.CLOSE
        return cls.COMMIT if fini.commit else cls.ROLLBACK


class InitReceived(msgspec.Struct, frozen=True):
    """Server event: a client asks to open a persistent connection.

    Verify the credential of `frame`, then call `accept` or `refuse`. `version` is the negotiated protocol version, or
    None if there is no common one.
    """

    frame: Frame
    init: PersistInit
    version: Version | None


class RequestReceived(msgspec.Struct, frozen=True):
    """Server event: the client sent a request that needs a reply. `number` is its message type."""

    number: int
    record: Record | None


class CloseReceived(msgspec.Struct, frozen=True):
    """Server event: the client announced that it is closing the connection. No reply is needed."""


class InitAccepted(msgspec.Struct, frozen=True):
    """Client event: the server accepted the connection, and both ends now use `version`."""

    version: Version
    reply: PersistReply


class InitRefused(msgspec.Struct, frozen=True):
    """Client event: the server refused the connection or is not the expected kind of daemon."""

    reply: PersistReply


class ReplyReceived(msgspec.Struct, frozen=True):
    """Client event: the reply to the oldest pending request.

    `request` and `number` are the message types of the request and the reply.
    """

    request: int
    number: int
    record: Record | None


PersistEvent = InitReceived | RequestReceived | CloseReceived | InitAccepted | InitRefused | ReplyReceived


def negotiate_version(peer_version: int, local_version: int = versions.NEWEST) -> Version | None:
    """Return the older of two peers' newest protocol versions, or None if it is unsupported."""
    version = min(peer_version, local_version)
    return Version(version) if versions.is_supported(version) else None

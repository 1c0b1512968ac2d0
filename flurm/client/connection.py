"""Requests to the controller: which address, in whose name, and what an answer means.

The configuration is that of the nearest cluster (`flurm.config.nearby`). Every controller serves every request, so the
first one that answers will do. One that has failed is asked last from then on: it may hang.

One that took a request and gave no answer may have carried it out. So the next gets the very same frame, and the
cluster knows it by its MUNGE credential (`flurm.core.answers`). Other credentials name no request: with them a
submission that may have been seen goes to nobody else.
"""

from __future__ import annotations

import copy
import socket
import sys
import time
from collections.abc import Sequence
from typing import TypeVar

from flurm.client.credentials import own_credentials
from flurm.client.errors import STANDBY, CommandError, NotSetUp, Refused
from flurm.config import Config, ConfigError
from flurm.config.nearby import load_nearest
from flurm.config.personal import ForeignListener, check_server
from flurm.core.records.case import lowered
from flurm.net.rpc import NotConnected, Unreachable, send
from protocol.auth import FrameSigner, JwtSigner, Signer
from protocol.constants import MESSAGE_BOUNDS, MessageType
from protocol.errno import Errno
from protocol.errors import EncodeError, ProtocolError
from protocol.exchange import make_request
from protocol.messages import BatchScript, DbCluster, JobSbcastCred, ReturnCode, ReturnCodeText, StepCreateResponse
from protocol.schema import Record
from protocol.versions import Version

_R = TypeVar("_R", bound=Record)

__all__ = ["VERSION", "Controller", "configured", "own_signer"]

VERSION = Version.V22_05
"""The version that these commands speak and whose layouts they print."""
BACKOFF_S, MAX_BACKOFFS = 1.0, 120


class Controller:
    """The controllers of a cluster, as one who can be asked."""

    def __init__(
        self,
        addresses: Sequence[tuple[str, int]],
        signer: FrameSigner,
        timeout_s: float = 10.0,
        names: Sequence[str] | None = None,
        cluster: str | None = None,
        made_with: str | None = None,
        config: Config | None = None,
    ) -> None:
        self.config = config or Config()
        self.addresses = list(addresses)
        self.names = list(names or (host for host, _ in self.addresses))
        self.signer = signer
        self.timeout_s = timeout_s
        self.cluster = cluster
        self._made_with = made_with
        self.is_silent = False
        """Whether nobody has answered the last request."""
        self.failed: set[tuple[str, int]] = set()
        """Those that have not answered when they were asked last."""
        self.is_remote = False
        """Whether it is another cluster than the one that `config` describes."""
        self.federation = ""
        """As far as that is known."""

    def of_cluster(self, record: DbCluster) -> Controller:
        """That cluster's controller, asked in the same way."""
        other = copy.copy(self)
        other.turn_to(record)
        return other

    def turn_to(self, record: DbCluster) -> None:
        """Ask that cluster from now on. Of the own one all controllers are known, of another the one that leads."""
        self.federation, name = record.fed_name or "", lowered(record.name or "")
        if name != lowered(self.cluster or ""):
            self.is_remote = name != lowered(self.config.cluster_name)
            own = [(each.host, each.port) for each in self.config.all_controllers]
            self.addresses = [(record.control_host or "", record.control_port)] if self.is_remote else own
            self.names = [host for host, _ in self.addresses]
        self.cluster = name

    def check_server(self, connection: socket.socket) -> None:
        """Raise OSError if another user has taken a port of this personal cluster."""
        if not self.is_remote and self.config.state_dir:
            check_server(self.config, connection)

    def prefer(self, version: int) -> None:
        """Ask in this version at least from now on, where it is known to be understood: here it never is."""

    def ask(
        self,
        msg_type: MessageType,
        record: Record | None = None,
        *,
        address: tuple[str, int] | None = None,
        version: int = VERSION,
    ) -> Record:
        """Send a request and return the body of its answer. Raises Refused for an error number and for silence.

        One that `version` does not have is sent as the first release has it that knows it. A request that is
        told to back off is sent again, except for submissions, whose callers decide how long to retry.
        """
        retries = 0 if msg_type in _SUBMISSIONS else MAX_BACKOFFS
        while True:
            try:
                return self._ask_once(msg_type, record, address, version)
            except Refused as error:
                if error.number != Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF or error.may_be_done or not retries:
                    raise
            retries -= 1
            time.sleep(BACKOFF_S)

    def _ask_once(
        self, msg_type: MessageType, record: Record | None, address: tuple[str, int] | None, version: int
    ) -> Record:
        version = max(version, MESSAGE_BOUNDS.get(msg_type, (VERSION, VERSION))[0])
        request = unanswered = b""
        is_late = False
        order = [address] if address else sorted(self.addresses, key=self.failed.__contains__)
        for each in order:
            try:
                request = unanswered or make_request(msg_type, record, version, self.signer, time.time())
                answer = send(each, request, timeout_s=self.timeout_s, check=self.check_server)
            except EncodeError as error:
                raise CommandError(f"error: {error.field.replace('_', ' ')} is out of range") from None
            except (Unreachable, ProtocolError) as error:
                self.is_silent = True
                self.failed.add(each)
                self._has_failed(each, error)
                if isinstance(error.__cause__, ForeignListener) and len(self.addresses) == 1:
                    raise NotSetUp(str(error)) from error
                if not isinstance(error, NotConnected):
                    unanswered = request
                    is_late |= isinstance(error.__cause__, TimeoutError)
                    if msg_type in _SUBMISSIONS and not isinstance(self.signer, Signer):
                        break
                continue
            self.is_silent = False
            self.failed.discard(each)
            if isinstance(answer.body, ReturnCode | ReturnCodeText):
                number = _signed(answer.body.return_code) if answer.msg_type in _PLAIN_ANSWERS else 0
                if number in STANDBY and (unanswered or each != order[-1]):
                    continue
                if number == Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR:
                    self._tell_of_the_key(each)
                if number:
                    refusal = Refused(number, getattr(answer.body, "err_msg", None))
                    raise _in_doubt(refusal, msg_type) if unanswered and refusal.is_busy else refusal
            if answer.body is not None:
                return answer.body
            raise Refused(Errno.SLURM_UNEXPECTED_MSG_ERROR)
        silence = Refused(_SILENT, worded_as=_LATE if is_late else _SILENT)
        raise _in_doubt(silence, msg_type) if unanswered else silence

    def _has_failed(self, address: tuple[str, int], error: Exception) -> None:
        """Of one controller, before the next is asked."""

    def _tell_of_the_key(self, address: tuple[str, int]) -> None:
        """What the error number does not say: whose credentials were refused."""
        if self._made_with is not None:
            where = "{}:{}".format(*address)
            print(f"error: {where} {self._takes_none()}", file=sys.stderr)

    def _takes_none(self) -> str:
        """What a cluster does that refuses these credentials, and why it may."""
        why = "the cluster uses a different key, or the clocks are out of sync"
        if isinstance(self.signer, JwtSigner):
            why = "the token has expired or belongs to another cluster; unset SLURM_JWT or get a new token"
        return f"rejected the credential created with {self._made_with}: {why}"

    def fetch(
        self, expected: type[_R], msg_type: MessageType, record: Record | None = None, version: int = VERSION
    ) -> _R:
        """`ask` for an answer of one class; any other is an error. What is for a terminal gives that no orders."""
        body = self.ask(msg_type, record, version=version)
        if not isinstance(body, expected):
            raise Refused(Errno.SLURM_UNEXPECTED_MSG_ERROR)
        if sys.stdout.isatty() and expected not in _NOT_SHOWN:
            from flurm.bridge.readable import change_texts
            from flurm.console.visible import visible

            change_texts(body, visible)
        return body


_NOT_SHOWN = (BatchScript, JobSbcastCred, StepCreateResponse)
"""Answers that are passed on byte for byte."""
_SUBMISSIONS = (
    MessageType.REQUEST_SUBMIT_BATCH_JOB,
    MessageType.REQUEST_SUBMIT_BATCH_HET_JOB,
    MessageType.REQUEST_RESOURCE_ALLOCATION,
    MessageType.REQUEST_HET_JOB_ALLOCATION,
)
_SILENT, _LATE = Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR, Errno.SLURM_PROTOCOL_SOCKET_IMPL_TIMEOUT
_MAY_BE_THERE = "the job was sent, but the controller did not reply; check squeue before you submit it again"
_PLAIN_ANSWERS = (MessageType.RESPONSE_SLURM_RC, MessageType.RESPONSE_SLURM_RC_MSG)


def configured(config: Config | None = None) -> Controller:
    """The controller of this machine's configuration, asked in the name of the user who runs this. Raises NotSetUp."""
    try:
        config = config or load_nearest()
        credentials = own_credentials(config)
    except ConfigError as error:
        raise NotSetUp(str(error)) from error
    addresses = [(each.host, each.port) for each in config.all_controllers]
    names = [each.name or each.host for each in config.all_controllers]
    return Controller(
        addresses,
        credentials.signer,
        max(config.message_timeout, 1),
        names,
        config.cluster_name,
        credentials.made_with,
        config,
    )


def own_signer(config: Config) -> FrameSigner:
    """What makes the credentials of the user who runs this. Raises NotSetUp, ConfigError."""
    return own_credentials(config).signer


def _in_doubt(refusal: Refused, msg_type: MessageType) -> Refused:
    """The same where a controller has taken the request and given no answer."""
    refusal.may_be_done = True
    if msg_type in _SUBMISSIONS:
        refusal.message = _MAY_BE_THERE
    return refusal


def _signed(number: int) -> int:
    return number - (1 << 32) if number >= 1 << 31 else number

"""Credentials from a running munged (or FLURM's stand-in for it), for users who may not read the key.

munged learns who asks from the socket itself. The stand-in lies in a controller's state directory and is away whenever
that controller is. Who may read the key there, as the owner of a private cluster may, goes on with that meanwhile.
"""

from __future__ import annotations

import os
import time
from pathlib import Path

from flurm.client.errors import NotSetUp
from flurm.config.errors import ConfigError
from flurm.config.munge_key import OWN_KEY, read_key
from flurm.net.munge_client import ask
from flurm.net.rpc import NotConnected
from protocol.auth import ANY, Authority, Signer, body_digest
from protocol.auth.identity import check_body
from protocol.auth.munge import CredentialError, MungeKey
from protocol.auth.munged import DecodeRequest, EncodeRequest, Opened, Sealed
from protocol.constants import AUTH_PLUGIN_MUNGE, HASH_K12
from protocol.errors import DecodeError
from protocol.frame import AuthSection, Frame

__all__ = ["ControllerAway", "SocketSigner", "encode"]


class ControllerAway(NotSetUp, NotConnected):
    """No credential, because the controller that gives them is away: as good as a peer that does not answer."""


class SocketSigner(Signer, frozen=True):
    """A signer without a key: munged signs."""

    path: str = ""

    @classmethod
    def at(cls, path: str, uid: int, gid: int) -> SocketSigner:
        """The signer whose munged listens at `path`."""
        return cls(MungeKey(bytes(32)), uid, gid, path=path)

    def auth_section(
        self, msg_type: int, body: bytes, now_s: float, restrict_uid: int = ANY, version: int = 0
    ) -> AuthSection:
        """The auth section of a frame with this body; the time is munged's."""
        payload = bytes((HASH_K12,)) + body_digest(msg_type, body)
        return AuthSection(AUTH_PLUGIN_MUNGE, self.seal(payload, now_s, restrict_uid))

    def seal(self, payload: bytes, now_s: float, restrict_uid: int = ANY) -> str:
        """A bare credential for `payload`."""
        try:
            return encode(self.path, payload, restrict_uid)
        except ControllerAway as away:
            return self._with_key(away).seal(payload, now_s, restrict_uid)

    def sender_of(self, frame: Frame, peer: str) -> int:
        """The uid that munged finds in a frame's credential. Raises CredentialError, NotSetUp."""
        token = frame.auth.token if frame.auth is not None else None
        try:
            opened = _ask(self.path, DecodeRequest((token or "").encode(errors="replace")))
        except ControllerAway as away:
            return Authority(self._with_key(away)).identify(frame, time.time(), peer).uid
        if opened.error or not isinstance(opened, Opened) or opened.credential is None:
            raise CredentialError(opened.text)
        check_body(frame, opened.credential.payload)
        return opened.credential.uid

    def _with_key(self, away: ControllerAway) -> Signer:
        try:
            return Signer(MungeKey(read_key(str(Path(self.path).with_name(OWN_KEY)), "munge_key")), self.uid, self.gid)
        except ConfigError:
            raise away from None


def encode(path: str, payload: bytes, reader_uid: int = ANY) -> str:
    """Have the munged at `path` make a credential. Raises NotSetUp where it does not."""
    answer = _ask(path, EncodeRequest(payload, uid_restriction=reader_uid))
    if answer.error or not isinstance(answer, Sealed):
        raise NotSetUp(f"munged at {path} rejected the request: {answer.text}")
    return answer.credential.decode()


def _ask(path: str, request: EncodeRequest | DecodeRequest) -> Sealed | Opened:
    try:
        return ask(path, request)
    except (OSError, DecodeError) as error:
        state_dir = Path(path).parent
        if not isinstance(error, PermissionError) and os.access(state_dir / "raft", os.F_OK):
            raise ControllerAway(
                f"cannot get a MUNGE credential: the controller with state directory {state_dir} is not responding"
            ) from error
        raise NotSetUp(f"cannot get a credential from munged at {path}: {error}") from error

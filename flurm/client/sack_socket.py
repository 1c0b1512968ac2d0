"""Tokens of auth/slurm from a daemon of this machine, for users who may not read the key."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import Any

from flurm.client.errors import NotSetUp
from flurm.net.munge_client import exchange
from flurm.net.rpc import NotConnected
from protocol.auth import ANY, CredentialError, TokenKey, TokenSigner, sack
from protocol.auth.identity import check_body, check_reader
from protocol.auth.slurm_token import claims_in
from protocol.errors import DecodeError
from protocol.frame import Frame

__all__ = ["SackSigner", "sockets_of"]


class DaemonAway(NotSetUp, NotConnected):
    """No token while the daemon is restarted: as good as a peer that does not answer."""


def sockets_of(cluster: str) -> tuple[str, ...]:
    """Where Slurm's newest commands look, in their order."""
    named = os.environ.get("SLURM_SACK_SOCKET")
    return (named,) if named else (f"/run/slurm-{cluster}/sack.socket", *sack.SOCKETS)


class SackSigner(TokenSigner, frozen=True):
    """A signer without a key: the first daemon that answers signs."""

    paths: Sequence[str] = ()

    @classmethod
    def at(cls, paths: Sequence[str]) -> SackSigner:
        """That of the user who runs this."""
        return cls(TokenKey(b"none"), os.getuid(), os.getgid(), "", "", paths=paths)

    def token(
        self, context: str, payload: bytes | None, version: int, now_s: float, *, restrict_uid: int = ANY, **more: Any
    ) -> str:
        """A token for a frame; all else in it is the daemon's. Raises NotSetUp."""
        token = self._ask(sack.create(payload or b"", restrict_uid, version), sack.token_in)
        if not token:
            raise NotSetUp(f"the daemon at {' or '.join(self.paths)} refused to create an auth/slurm token")
        return token

    def sender_of(self, frame: Frame, peer: str) -> int:
        """The uid in a frame's token, once the daemon has found it genuine. Raises CredentialError, NotSetUp."""
        token = (frame.auth.token if frame.auth is not None else None) or ""
        if self._ask(sack.verify(token, frame.version), bytes.hex) != sack.GENUINE.hex():
            raise CredentialError("the auth/slurm token is invalid")
        claims = claims_in(token)
        check_reader(claims.uid, claims.ruid, (self.uid,))
        check_body(frame, claims.data)
        return claims.uid

    def _ask(self, request: bytes, read: Callable[[bytes], str]) -> str:
        problems = []
        for path in self.paths:
            try:
                return read(exchange(path, request))
            except (OSError, DecodeError) as error:
                problems.append(f"{path}: {error}")
        raise DaemonAway(f"cannot reach a daemon that creates auth/slurm tokens on this host ({'; '.join(problems)})")

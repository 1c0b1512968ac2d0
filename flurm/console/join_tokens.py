"""Tokens with which nodes join: made, listed and revoked on the controller that leads."""

from __future__ import annotations

import os
import secrets
import time
from pathlib import Path
from typing import Any

from actors import messages as m
from actors.environment import ControllerSystem
from actors.names import JOB_MANAGER
from actors.net.joining import tokens
from actors.net.joining.door import JoinDoor
from flurm.config.addresses import named_to_others
from flurm.console.refused import Refused
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.records.cluster import Cluster
from flurm.tls.files import CertificateError, read_certificates

__all__ = ["JoinTokens"]

CALL_S = 5.0
LONGEST_S = 366 * 86400
MOST_USES = 10_000


class JoinTokens:
    """Tokens that give nodes the cluster's key."""

    def __init__(self, system: ControllerSystem) -> None:
        self._system = system

    def __repr__(self) -> str:
        return "<JoinTokens: create, list, revoke>"

    def create(self, ttl_s: int = 3600, uses: int = 1) -> str:
        """Create a join token with which `uses` nodes can obtain the cluster key within `ttl_s` seconds."""
        if not 0 < ttl_s <= LONGEST_S or not 0 < uses <= MOST_USES:
            raise Refused(
                f"join token: expected 1 to {LONGEST_S} seconds and 1 to {MOST_USES} uses, found {ttl_s} seconds and "
                f"{uses} uses"
            )
        door, config = self._door(), self._system.env.config
        now_s = int(time.time())
        made = c.CreateJoinToken(
            now_s=now_s, user_id=0, id=secrets.token_hex(8), expires_s=now_s + int(ttl_s), uses=int(uses)
        )
        places = [(named_to_others(each.host, config), each.port) for each in config.all_controllers]
        claims = tokens.Claims(
            cluster=config.cluster_name,
            id=made.id,
            expires_s=made.expires_s,
            authorities=_authorities(door.files.ca),
            doors=tuple(f"{host}:{config.join_port}" for host, _ in places),
            controllers=tuple(f"{host}:{port}" for host, port in places),
            controller_uid=os.geteuid(),
        )
        self._carry_out(made)
        return tokens.seal(door.key, claims, now_s)

    def list(self) -> list[dict[str, Any]]:
        """List unexpired join tokens with their remaining uses and the nodes that used them."""
        cluster: Cluster = self._system.env.published.cluster
        now_s = time.time()
        return [
            {
                "token": each.id,
                "expires": time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(each.expires_s)),
                "zone": time.strftime("%z", time.localtime(each.expires_s)),
                "uses_left": each.uses,
                "joined": ",".join(each.joined),
            }
            for each in sorted(cluster.join_tokens.values(), key=lambda token: token.expires_s)
            if each.expires_s > now_s
        ]

    def revoke(self, token: str) -> str:
        """Revoke a join token by its ID. Nodes that have already joined stay in the cluster."""
        self._carry_out(c.RevokeJoinToken(now_s=int(time.time()), user_id=0, id=token))
        return f"join token {token} was revoked"

    def _door(self) -> JoinDoor:
        door: JoinDoor | None = self._system.env.join_door
        if door is None:
            raise Refused("join tokens are disabled: set join_port on every controller, and restart them")
        return door

    def _carry_out(self, command: c.AnyCommand) -> None:
        if not self._system.env.published.in_charge:
            raise Refused(
                "this controller is not the leader: run the command on "
                f"{self._system.env.published.leader or 'the leader'}"
            )
        reply = self._system.call(JOB_MANAGER, m.Request(command), CALL_S)
        if isinstance(reply, Rejected):
            raise Refused(reply.text or reply.code.value)
        if isinstance(reply, m.Unavailable):
            raise Refused(reply.detail or reply.reason.value)


def _authorities(path: str) -> tuple[bytes, ...]:
    try:
        read_certificates(Path(path))  # says what is wrong with the file, which OpenSSL does not name
    except CertificateError as error:
        raise Refused(str(error)) from error
    return tokens.authorities_of(path)

"""Console calls that create, list and revoke join tokens, on any controller."""

import builtins
import os
import time
from pathlib import Path
from typing import Any

from flurm.bridge.cluster_config import current_cluster_config
from flurm.config.addresses import advertised_host
from flurm.console.base import ConsoleObject
from flurm.console.refused import CallRefusedError
from flurm.controller.join import tokens
from flurm.controller.join.server import JoinServer
from flurm.core import commands as c
from flurm.core.records.cluster import Cluster
from flurm.tls.files import CertificateError, read_certificates

CALL_TIMEOUT_S = 5.0
MAX_TTL_S = 366 * 86400
MAX_USES = 10_000


class JoinTokens(ConsoleObject):
    """The console's `join_tokens` object, which manages the tokens that give nodes the cluster key."""

    def create(self, ttl_s: int = 3600, uses: int = 1, role: str = tokens.NODE) -> str:
        """Create a join token with which `uses` hosts can join in a role within `ttl_s` seconds."""
        if role not in tokens.ROLES:
            raise CallRefusedError(f"join token: expected one of the roles {', '.join(tokens.ROLES)}, found {role!r}")
        if not 0 < ttl_s <= MAX_TTL_S or not 0 < uses <= MAX_USES:
            raise CallRefusedError(
                f"join token: expected 1 to {MAX_TTL_S} seconds and 1 to {MAX_USES} uses, found {ttl_s} seconds and "
                f"{uses} uses"
            )
        listener, config = self._join_listener(), self._system.env.config
        try:
            key = listener.signing_key(role)
        except tokens.InvalidJoinTokenError as error:
            raise CallRefusedError(str(error)) from error
        controllers = config.all_controllers
        if config.host_role is not None:  # This controller comes first, because it is known to be up.
            members = current_cluster_config(config, self._cluster, self._system.env.published.members).controllers
            controllers = tuple(sorted(members, key=lambda entry: entry.name != config.member_name))
        now_s = int(time.time())
        command = c.CreateJoinToken(
            now_s=now_s, user_id=0, id=tokens.new_id(role), expires_s=now_s + int(ttl_s), uses=int(uses)
        )
        addresses = [(advertised_host(controller.host, config), controller.port) for controller in controllers]
        claims = tokens.JoinClaims(
            cluster=config.cluster_name,
            id=command.id,
            expires_s=command.expires_s,
            authorities=_load_authorities(listener.files.ca),
            join_addresses=tuple(f"{host}:{config.join_port}" for host, _ in addresses),
            controllers=tuple(f"{host}:{port}" for host, port in addresses),
            controller_uid=os.geteuid(),
        )
        self._commit(command)
        return tokens.sign_token(key, claims, now_s)

    def list(self) -> builtins.list[dict[str, Any]]:
        """List unexpired join tokens with their remaining uses and the nodes that used them."""
        cluster: Cluster = self._system.env.published.cluster
        now_s = time.time()
        return [
            {
                "token": record.id,
                "role": tokens.role_of(record.id),
                "expires": time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(record.expires_s)),
                "zone": time.strftime("%z", time.localtime(record.expires_s)),
                "uses_left": record.uses,
                "joined": ",".join(record.joined),
            }
            for record in sorted(cluster.join_tokens.values(), key=lambda token: token.expires_s)
            if record.expires_s > now_s
        ]

    def revoke(self, token: str) -> str:
        """Revoke a join token by its ID. Nodes that have already joined stay in the cluster."""
        self._commit(c.RevokeJoinToken(now_s=int(time.time()), user_id=0, id=token))
        return f"join token {token} was revoked"

    def _join_listener(self) -> JoinServer:
        """Return the listener for join requests, or reject the call if join_port is not set."""
        listener: JoinServer | None = self._system.env.join_server
        if listener is None:
            raise CallRefusedError(
                "join tokens are disabled: run `flurm init` to let other hosts join. If you manage the configuration "
                "files yourself, set join_port on every controller, and restart them"
            )
        return listener


def _load_authorities(path: str) -> tuple[bytes, ...]:
    """Return the certificate authorities in the file at `path`, as a join token records them."""
    try:
        read_certificates(Path(path))  # Unlike OpenSSL's errors, these name the file and its problem.
    except CertificateError as error:
        raise CallRefusedError(str(error)) from error
    return tokens.load_ca_certificates(path)

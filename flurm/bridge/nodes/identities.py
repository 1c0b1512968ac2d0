"""What nodes are told of a job's user, by LaunchParameters.

They take the groups that they are sent, and look them up themselves where they are sent none. With enable_nss_slurm a
real slurmd answers for the name service inside of jobs, and needs the groups' names for that.
"""

from __future__ import annotations

from msgspec.structs import replace

from flurm.bridge import users
from flurm.bridge.readable import as_given
from flurm.config.records import Config
from protocol import messages as wire

__all__ = ["identity_told", "with_identity_told"]


def identity_told(known: wire.UserIdentity, config: Config) -> wire.UserIdentity:
    """Of a user as `users.identity_of` has him."""
    if config.enable_nss_slurm:
        return replace(known, gr_names=[as_given(users.group_name(gid)) or str(gid) for gid in known.gids])
    return replace(known, gids=[]) if config.disable_send_gids else known


def with_identity_told(body: wire.CredentialBody, config: Config) -> wire.CredentialBody:
    """The credential of something that is to run."""
    told = identity_told(body.id, config)
    return body if told is body.id else replace(body, id=told, gids=told.gids, gr_names=told.gr_names)

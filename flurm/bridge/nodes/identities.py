"""What nodes are told of a job's user, by LaunchParameters.

They take the groups that they are sent, and look them up themselves where they are sent none. With enable_nss_slurm a
real slurmd answers for the name service inside of jobs, and needs the groups' names for that.

With AuthInfo=use_client_ids a job's user is who his token has said at the submission: the controller need not know him.
"""

from __future__ import annotations

from msgspec.structs import replace

from flurm.bridge import users
from flurm.bridge.readable import as_given, readable
from flurm.config.records import Config
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec, Login
from protocol import messages as wire
from protocol.auth.identity import TokenIdentity
from protocol.versions import Version

__all__ = ["identity_told", "login_of", "missing_groups_error", "user_of", "with_identity_told"]


def login_of(told: TokenIdentity | None) -> Login | None:
    """What a job keeps of its user's token."""
    if told is None:
        return None
    groups = told.groups or {str(gid): gid for gid in told.gids}
    gecos, home, shell = (readable(each or "") for each in (told.gecos, told.dir, told.shell))
    return Login(gecos, home, shell, tuple((readable(name), gid) for name, gid in groups.items()))


def user_of(spec: JobSpec) -> wire.UserIdentity:
    """As the job has kept him, else as this host knows him."""
    if (login := spec.login) is None:
        return users.identity_of(spec.user_id, spec.group_id)
    name, gecos, home, shell = map(as_given, (spec.user_name or "", login.gecos, login.home, login.shell))
    return wire.UserIdentity(
        uid=spec.user_id, gid=spec.group_id, pw_name=name, pw_gecos=gecos, pw_dir=home, pw_shell=shell,
        gids=[gid for _, gid in login.groups], gr_names=[as_given(group) for group, _ in login.groups],
    )  # fmt: skip


def missing_groups_error(job: Job, cluster: Cluster, config: Config) -> str | None:
    """Return why the job cannot run with its user's groups, or None if it can.

    flurmd and slurmd 24.11 or later look up the groups that a credential omits. An older slurmd does so only with
    disable_send_gids, and otherwise fails the launch.
    """
    if config.disable_send_gids or user_of(job.spec).gids:
        return None
    for name in job.node_names:
        facts = node.facts if (node := cluster.nodes.get(name)) else None
        if facts is not None and not facts.is_flurm and 0 < facts.protocol_version < Version.V24_11:
            return f"the controller cannot resolve uid {job.spec.user_id}, and slurmd on {name} needs its groups"
    return None


def identity_told(known: wire.UserIdentity, config: Config) -> wire.UserIdentity:
    """Of a user as `user_of` has him."""
    if config.enable_nss_slurm:
        names = known.gr_names or [as_given(name) for name in users.group_names(known.gids)]
        return replace(known, gr_names=names)
    return replace(known, gids=[], gr_names=[]) if config.disable_send_gids else known


def with_identity_told(body: wire.CredentialBody, config: Config) -> wire.CredentialBody:
    """The credential of something that is to run."""
    told = identity_told(body.id, config)
    return body if told is body.id else replace(body, id=told, gids=told.gids, gr_names=told.gr_names)

"""The user identity that is sent to nodes with a job, as configured by LaunchParameters.

Nodes use the groups that they are sent, and look them up if there are none. With enable_nss_slurm, slurmd serves name
lookups inside jobs and also needs the group names.

With AuthInfo=use_client_ids, the identity comes from the token used at submission, so the controller does not need to
know the user.
"""

from msgspec.structs import replace

from flurm.config.records import Config
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec, UserIdentity
from flurm.slurm import name_service
from flurm.slurm.sanitize import restore_text, sanitize_text
from protocol import messages as wire
from protocol.auth.identity import TokenIdentity
from protocol.versions import Version


def login_from_token(identity: TokenIdentity | None) -> UserIdentity | None:
    """Convert a token's identity to the record stored with a job. Return None if there is no identity."""
    if identity is None:
        return None
    groups = identity.groups or {str(gid): gid for gid in identity.gids}
    gecos, home, shell = (sanitize_text(text or "") for text in (identity.gecos, identity.dir, identity.shell))
    return UserIdentity(gecos, home, shell, tuple((sanitize_text(name), gid) for name, gid in groups.items()))


def job_user_identity(spec: JobSpec) -> wire.UserIdentity:
    """Return the identity stored with a job, or else look up its user on this host."""
    if (login := spec.login) is None:
        return name_service.identity_of(spec.user_id, spec.group_id)
    name, gecos, home, shell = map(restore_text, (spec.user_name or "", login.gecos, login.home, login.shell))
    return wire.UserIdentity(
        uid=spec.user_id, gid=spec.group_id, pw_name=name, pw_gecos=gecos, pw_dir=home, pw_shell=shell,
        gids=[gid for _, gid in login.groups], gr_names=[restore_text(group) for group, _ in login.groups],
    )  # fmt: skip


def missing_groups_error(job: Job, cluster: Cluster, config: Config) -> str | None:
    """Return why the job cannot run with its user's groups, or None if it can.

    flurmd and slurmd 24.11 or later look up the groups that a credential omits. An older slurmd does so only with
    disable_send_gids, and otherwise fails the launch.
    """
    if config.disable_send_gids or job_user_identity(job.spec).gids:
        return None
    for name in job.node_names:
        facts = node.facts if (node := cluster.nodes.get(name)) else None
        if facts is not None and not facts.is_flurm and 0 < facts.protocol_version < Version.V24_11:
            return f"the controller cannot resolve uid {job.spec.user_id}, and slurmd on {name} needs its groups"
    return None


def identity_for_nodes(identity: wire.UserIdentity, config: Config) -> wire.UserIdentity:
    """Apply LaunchParameters: add group names (enable_nss_slurm) or drop the groups (disable_send_gids)."""
    if config.enable_nss_slurm:
        names = identity.gr_names or [restore_text(name) for name in name_service.group_names(identity.gids)]
        return replace(identity, gr_names=names)
    return replace(identity, gids=[], gr_names=[]) if config.disable_send_gids else identity


def with_launch_identity(body: wire.CredentialBody, spec: JobSpec, config: Config) -> wire.CredentialBody:
    """Return a launch credential with its user's groups adjusted for LaunchParameters.

    enable_nss_slurm adds the group names, and disable_send_gids drops the groups. Without a slurm.conf, the credential
    names the user even if this host does not know the uid, so that the node can compare the name with its own.
    """
    if not body.id.pw_name and spec.user_name and config.slurm_conf is None:
        name = restore_text(spec.user_name)
        body = replace(body, id=replace(body.id, pw_name=name), pw_name=name)
    identity = identity_for_nodes(body.id, config)
    return body if identity is body.id else replace(body, id=identity, gids=identity.gids, gr_names=identity.gr_names)

"""The node's edge for users by name: senders and launch credentials become this host's accounts as they arrive.

The rest of the node daemon, the spool and the stepds thus know only local ids. A job gets the groups, shell and home
directory of its user's account here. Root and system accounts are not translated.
"""

import os
import pwd
import re
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from flurm.node.launch import from_wire
from flurm.node.launch.srun_spec import SrunSpec
from flurm.slurm import name_service
from flurm.slurm.launch.spec import LaunchSpec
from flurm.slurm.local_accounts import find_account
from flurm.slurm.sanitize import sanitize_text
from flurm.util.user_names import NO_ACCOUNT_ID, is_ordinary_uid
from protocol.auth.authenticator import Authenticator, UserNameConflict
from protocol.auth.identity import Identity
from protocol.flurm_extensions import decode_other_homes, encode_other_homes
from protocol.messages.common import UserIdentity
from protocol.messages.credentials import CredentialBody, SbcastCredential
from protocol.messages.launch import BatchLaunch, LaunchTasks

_PATH_FIELDS = ("work_dir", "std_in", "std_out", "std_err", "argv", "environment", "container", "run")


def translate_sender(sender: Identity) -> Identity:
    """Return the sender of a request with this host's ids. One who has no account here owns nothing."""
    if not is_ordinary_uid(sender.uid) or (sender.name is None and sender.origin is None):
        return sender
    entry = find_account(sender.name) if sender.name else None
    uid, gid = (entry.pw_uid, entry.pw_gid) if entry else (NO_ACCOUNT_ID, NO_ACCOUNT_ID)
    return replace(sender, uid=uid, gid=gid)


def local_uid(uid: int, name: str, authority: Authenticator) -> int:
    """Return this host's uid for a user whom a request names."""
    return translate_sender(Identity(uid, uid, name=name)).uid if authority.host else uid


def translate_credential[C: (CredentialBody, SbcastCredential)](credential: C, authority: Authenticator) -> C:
    """Return a verified credential with its user's account on this host, or with NO_ACCOUNT_ID if there is none."""
    uid, gid = credential.uid or credential.id.uid, credential.gid or credential.id.gid
    name = credential.pw_name or credential.id.pw_name
    if authority.host is None or not name or not is_ordinary_uid(uid):
        return credential
    user = UserIdentity(NO_ACCOUNT_ID, NO_ACCOUNT_ID, name)
    if entry := find_account(sanitize_text(name)):
        gids = list(name_service.groups_of(entry.pw_uid).gids)
        other_homes = encode_other_homes(sorted(set(_homes_in(credential)) - {entry.pw_dir}))
        gid = _local_gid(credential, gid, entry, gids)
        user = UserIdentity(entry.pw_uid, gid, entry.pw_name, other_homes, entry.pw_dir, entry.pw_shell, gids)
    flat = {field: getattr(user, field) for field in user.__struct_fields__ if field in credential.__struct_fields__}
    return replace(credential, id=user, **flat)


def _homes_in(credential: CredentialBody | SbcastCredential) -> list[str]:
    """Return the home directories that a credential's user has in the cluster. Older versions have flat fields."""
    home, gecos = (getattr(credential, name, None) or getattr(credential.id, name) for name in ("pw_dir", "pw_gecos"))
    return [path for path in (home, *decode_other_homes(gecos)) if path]


def _local_gid(
    credential: CredentialBody | SbcastCredential, gid: int, entry: pwd.struct_passwd, own: list[int]
) -> int:
    """Return the group that the user chose with `newgrp`, if the user is in it here, and else the primary one."""
    gids = credential.gids or credential.id.gids
    names = getattr(credential, "gr_names", None) or credential.id.gr_names
    if not names:  # The controller has no directory yet, so all hosts have the same groups.
        return gid if gid in own and entry.pw_uid in (credential.uid, credential.id.uid) else entry.pw_gid
    name = dict(zip(gids[1:], names[1:], strict=False)).get(gid)
    local_gid = name_service.gid_of(sanitize_text(name)) if name else None
    return local_gid if local_gid in own else entry.pw_gid


def contradicts_credential(
    launch: BatchLaunch | LaunchTasks, credential: CredentialBody, version: int, authority: Authenticator
) -> bool:
    """Return whether a launch names another owner than its credential. Another host's ids are ignored."""
    is_translated = (authority.host is not None and is_ordinary_uid(credential.uid)) or credential.uid == NO_ACCOUNT_ID
    return not is_translated and from_wire.contradicts_credential(launch, version)


def check_job_user(credential: CredentialBody | SbcastCredential, authority: Authenticator) -> None:
    """Raise UserNameConflict if a job's user has no account on this node, or its uid is another user's."""
    uid, name = credential.uid or credential.id.uid, sanitize_text(credential.pw_name or credential.id.pw_name or "")
    if uid == NO_ACCOUNT_ID and authority.host is not None:
        raise UserNameConflict(
            f"{name} has no account on {authority.host.name} (root can run `flurm users add {name}`)"
        )
    authority.check_user_name(Identity(uid, uid, name=name or None))


def with_local_home[S: (LaunchSpec, SrunSpec)](spec: S, credential: CredentialBody) -> S:
    """Move the paths of a step that lie in its user's home on another host to the home on this one.

    A home that also exists here, such as one on NFS, is left alone.
    """
    others = decode_other_homes(credential.id.pw_gecos)
    missing = {home.rstrip("/") for home in others if home.startswith("/") and not os.access(home, os.F_OK)}
    if not missing or not spec.home:
        return spec
    alternatives = "|".join(map(re.escape, sorted(missing, key=len, reverse=True)))
    pattern, home = re.compile(rf"(?<![^=:])(?:{alternatives})(?![^/:])"), spec.home.rstrip("/")
    changes = {
        name: _map_text(getattr(spec, name), lambda text: pattern.sub(lambda _: home, text)) for name in _PATH_FIELDS
    }
    return replace(spec, **changes)


def _map_text(value: Any, change: Callable[[str], str]) -> Any:
    if isinstance(value, tuple):
        return tuple(_map_text(item, change) for item in value)
    if isinstance(value, dict):
        return {key: _map_text(item, change) for key, item in value.items()}
    return change(value) if isinstance(value, str) else value

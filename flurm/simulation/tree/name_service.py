"""The users, groups and host names of a simulated cluster.

The real host's users would make a seed's run differ between machines, and its resolver would be asked for the names of
simulated addresses. Simulated lookups take no time, so they need neither a cache nor threads.
"""

import grp
import pwd
from collections.abc import Iterator
from contextlib import contextmanager
from operator import attrgetter
from types import SimpleNamespace
from typing import Any

from flurm.simulation.tree.clients import USER_UID
from flurm.slurm import name_service

UIDS = {"ada": USER_UID, "bob": USER_UID + 1}
"""The basic clients run as the first user. The second one uses a site's scheduling features."""
_IDS = {"root": 0, **UIDS}
_USERS = [pwd.struct_passwd((name, "x", uid, uid, "", f"/home/{name}", "/bin/sh")) for name, uid in _IDS.items()]
_GROUPS = [grp.struct_group((name, "x", gid, [])) for name, gid in _IDS.items()]


@contextmanager
def simulated_name_service() -> Iterator[None]:
    """Answer all lookups of `flurm.slurm.name_service` in this process from the simulated database."""
    counterparts = {
        "pwd": SimpleNamespace(getpwuid=_index(_USERS, "pw_uid"), getpwnam=_index(_USERS, "pw_name")),
        "grp": SimpleNamespace(getgrgid=_index(_GROUPS, "gr_gid"), getgrnam=_index(_GROUPS, "gr_name")),
        "_look_up_gids": lambda entry: (entry.pw_gid,) if entry else (),
        "_reverse_lookup": lambda address: address,
        "_scan_local_logins": lambda: None,
        "_forget_if_passwd_changed": lambda: None,
        "_get_cached": lambda key, look_up: look_up(),
        "_is_cached": lambda key: True,
    }
    real = {name: getattr(name_service, name) for name in counterparts}
    vars(name_service).update(counterparts)
    try:
        yield
    finally:
        vars(name_service).update(real)


def _index(entries: list[Any], field: str) -> Any:
    """Return a function that finds an entry by one field, or raises KeyError."""
    return dict(zip(map(attrgetter(field), entries), entries, strict=True)).__getitem__

"""Whether a host translates users by name, and the name under which it does so."""

import pwd

from flurm.config.records import Config
from flurm.util.user_names import is_ordinary_uid


def directory_host_name(config: Config) -> str | None:
    """Return this host's name in the user directory, or None if its cluster has none.

    A cluster that an ordinary user runs has none, because it recognizes that user's daemons by their uid.
    """
    if config.host_role is None or config.slurm_conf is not None or config.auth_type != "munge" or config.owner_only:
        return None
    if config.slurm_user != "root" and _is_ordinary_user(config.slurm_user):
        return None
    if config.host_role == "controller":
        return config.embedded_node_name or config.controller_name
    # A login host's name need not differ from those of the nodes.
    return f"login/{config.slurmd.node_name}" if config.host_role == "login" else config.slurmd.node_name


def _is_ordinary_user(user: str) -> bool:
    try:
        return is_ordinary_uid(int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid)
    except KeyError:
        return False

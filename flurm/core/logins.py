"""Revocation of web UI login tokens before they expire.

A token is identified by its user, issue time and expiry time, regardless of its encoding. The list for each user is
bounded. On overflow, the oldest entry becomes a cutoff that revokes all tokens issued until then, so no token becomes
valid again.
"""

from flurm.core.commands import RevokeLogin
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster, RevokedLogins

MAX_REVOKED_PER_USER = 100


def revoke_login(cluster: Cluster, command: RevokeLogin) -> Outcome:
    """Revoke a web UI login token, and drop the user's revoked tokens that have expired."""
    revoked = cluster.revoked_logins.get(command.user_id) or RevokedLogins()
    tokens = sorted(
        token for token in {*revoked.tokens, (command.issued_s, command.expires_s)} if token[1] > command.now_s
    )
    until_s = (
        max(revoked.issued_until_s, tokens.pop(0)[0]) if len(tokens) > MAX_REVOKED_PER_USER else revoked.issued_until_s
    )
    revoked_by_user = cluster.revoked_logins.set(command.user_id, RevokedLogins(tuple(tokens), until_s))
    return Outcome(cluster.with_(revoked_logins=revoked_by_user))


def is_login_revoked(cluster: Cluster, user_id: int, issued_s: int, expires_s: int) -> bool:
    """Return whether the user's token with these issue and expiry times is revoked."""
    revoked = cluster.revoked_logins.get(user_id)
    return revoked is not None and (issued_s <= revoked.issued_until_s or (issued_s, expires_s) in revoked.tokens)

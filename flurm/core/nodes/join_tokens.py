"""Join tokens, which let a limited number of nodes join until an expiry time.

A token is signed with the cluster key, so it cannot be forged. Its use count and revocation are replicated, so all
controllers reject the same tokens.
"""

import msgspec

from flurm.core import rejection_texts
from flurm.core.commands import CreateJoinToken, RevokeJoinToken, UseJoinToken
from flurm.core.outcome import Outcome, is_super_user, rejected
from flurm.core.records.cluster import Cluster, JoinToken
from flurm.core.records.enums import Refusal

MAX_JOIN_TOKENS = 1000
"""The limit on unexpired tokens."""


def create(cluster: Cluster, command: CreateJoinToken) -> Outcome:
    """Add a token that lets nodes join the cluster, and drop expired ones. Requires root or SlurmUser."""
    if not is_super_user(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if command.expires_s <= command.now_s or command.uses < 1:
        return rejected(cluster, Refusal.UNSPECIFIED, rejection_texts.EMPTY_JOIN_TOKEN.render(cluster))
    tokens = cluster.join_tokens
    for existing in cluster.join_tokens.values():
        if existing.expires_s <= command.now_s:
            tokens = tokens.delete(existing.id)
    if command.id in tokens:
        return rejected(cluster, Refusal.UNSPECIFIED, rejection_texts.DUPLICATE_JOIN_TOKEN.render(cluster))
    if len(tokens) >= MAX_JOIN_TOKENS:
        return rejected(cluster, Refusal.UNSPECIFIED, f"there are {MAX_JOIN_TOKENS} tokens already; revoke one")
    token = JoinToken(command.id, command.now_s, command.expires_s, command.uses)
    return Outcome(cluster.with_(join_tokens=tokens.set(token.id, token)))


def use(cluster: Cluster, command: UseJoinToken) -> Outcome:
    """Consume one use of a token for a joining node. Reject a revoked, expired or exhausted token."""
    token = cluster.join_tokens.get(command.id)
    if token is None:
        return rejected(cluster, Refusal.ACCESS_DENIED, "this token was revoked, or has expired")
    if token.expires_s <= command.now_s:
        return rejected(cluster, Refusal.ACCESS_DENIED, "this token has expired")
    if token.uses < 1:
        joined_nodes = ", ".join(token.joined)
        return rejected(
            cluster, Refusal.ACCESS_DENIED, rejection_texts.EXHAUSTED_JOIN_TOKEN.render(cluster, nodes=joined_nodes)
        )
    used = msgspec.structs.replace(token, uses=token.uses - 1, joined=(*token.joined, command.node))
    return Outcome(cluster.with_(join_tokens=cluster.join_tokens.set(used.id, used)))


def revoke(cluster: Cluster, command: RevokeJoinToken) -> Outcome:
    """Delete a join token. Nodes that joined with it keep the cluster key and remain members."""
    if not is_super_user(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if command.id not in cluster.join_tokens:
        return rejected(cluster, Refusal.UNSPECIFIED, f"there is no token {command.id}")
    return Outcome(cluster.with_(join_tokens=cluster.join_tokens.delete(command.id)))

"""Tokens with which nodes join: how long each counts, and for how many.

A token is signed with the cluster's key, so none can be invented. What a signature cannot say is replicated: how often
a token has been used, and that it was revoked; so every controller refuses the same ones.
"""

from __future__ import annotations

import msgspec

from flurm.core import rejection_texts
from flurm.core.commands import CreateJoinToken, RevokeJoinToken, UseJoinToken
from flurm.core.outcome import Outcome, is_super_user, rejected
from flurm.core.records.cluster import Cluster, JoinToken
from flurm.core.records.enums import Refusal

MOST = 1000
"""So many tokens that have not expired there may be."""


def create(cluster: Cluster, command: CreateJoinToken) -> Outcome:
    """Let a token count; those that have expired are forgotten."""
    if not is_super_user(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if command.expires_s <= command.now_s or command.uses < 1:
        return rejected(cluster, Refusal.UNSPECIFIED, rejection_texts.EMPTY_JOIN_TOKEN.render(cluster))
    tokens = cluster.join_tokens
    for known in cluster.join_tokens.values():
        if known.expires_s <= command.now_s:
            tokens = tokens.delete(known.id)
    if command.id in tokens:
        return rejected(cluster, Refusal.UNSPECIFIED, rejection_texts.DUPLICATE_JOIN_TOKEN.render(cluster))
    if len(tokens) >= MOST:
        return rejected(cluster, Refusal.UNSPECIFIED, f"there are {MOST} tokens already; revoke one")
    token = JoinToken(command.id, command.now_s, command.expires_s, command.uses)
    return Outcome(cluster.with_(join_tokens=tokens.set(token.id, token)))


def use(cluster: Cluster, command: UseJoinToken) -> Outcome:
    """A node joins: one use less."""
    token = cluster.join_tokens.get(command.id)
    if token is None:
        return rejected(cluster, Refusal.ACCESS_DENIED, "this token was revoked, or has expired")
    if token.expires_s <= command.now_s:
        return rejected(cluster, Refusal.ACCESS_DENIED, "this token has expired")
    if token.uses < 1:
        by = ", ".join(token.joined)
        return rejected(cluster, Refusal.ACCESS_DENIED, rejection_texts.EXHAUSTED_JOIN_TOKEN.render(cluster, nodes=by))
    used = msgspec.structs.replace(token, uses=token.uses - 1, joined=(*token.joined, command.node))
    return Outcome(cluster.with_(join_tokens=cluster.join_tokens.set(used.id, used)))


def revoke(cluster: Cluster, command: RevokeJoinToken) -> Outcome:
    """Forget a token; nodes that joined with it have the key and stay."""
    if not is_super_user(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if command.id not in cluster.join_tokens:
        return rejected(cluster, Refusal.UNSPECIFIED, f"there is no token {command.id}")
    return Outcome(cluster.with_(join_tokens=cluster.join_tokens.delete(command.id)))

"""Logins to the web page that were ended before their tokens expire.

A token is known by its user and by when it was made and ends, however it is written. Of a user only so many are kept:
beyond, the oldest stands for all that were made until then, so that none comes to count again.
"""

from __future__ import annotations

from flurm.core.commands import EndLogin
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster, EndedLogins

__all__ = ["end", "has_ended"]

MOST = 100


def end(cluster: Cluster, command: EndLogin) -> Outcome:
    """One more of this user's; those of his that have expired are forgotten."""
    his = cluster.ended_logins.get(command.user_id) or EndedLogins()
    tokens = sorted(each for each in {*his.tokens, (command.made_s, command.expires_s)} if each[1] > command.now_s)
    until_s = max(his.made_until_s, tokens.pop(0)[0]) if len(tokens) > MOST else his.made_until_s
    ended = cluster.ended_logins.set(command.user_id, EndedLogins(tuple(tokens), until_s))
    return Outcome(cluster.with_(ended_logins=ended))


def has_ended(cluster: Cluster, user_id: int, made_s: int, expires_s: int) -> bool:
    """Whether a token of this user with these times counts no more."""
    his = cluster.ended_logins.get(user_id)
    return his is not None and (made_s <= his.made_until_s or (made_s, expires_s) in his.tokens)

"""Majority calculations for commits and elections. Under joint consensus, both voter sets must agree."""

import enum
from collections.abc import Collection, Mapping


class Vote(enum.Enum):
    """The status of an election."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(voters: Collection[str]) -> int:
    """Return the number of voters that form a majority."""
    return len(voters) // 2 + 1


def committed_index(voters: Collection[str], match: Mapping[str, int]) -> int:
    """Return the highest index that a majority of ``voters`` has stored, or 0 if there are no voters.

    ``match`` maps each member to its last durable index. A missing member counts as 0.
    """
    if not voters:
        return 0
    indexes = sorted((match.get(voter, 0) for voter in voters), reverse=True)
    return indexes[majority(voters) - 1]


def tally(voters: Collection[str], votes: Mapping[str, bool]) -> Vote:
    """Return the election status for ``votes``, which maps members to whether they granted their vote.

    Votes of non-voters are ignored. An election without voters cannot be won.
    """
    granted = sum(votes.get(voter, False) for voter in voters)
    refused = sum(not votes.get(voter, True) for voter in voters)
    if voters and granted >= majority(voters):
        return Vote.WON
    if refused > len(voters) - majority(voters):
        return Vote.LOST
    return Vote.PENDING


def joint_index(voters: Collection[str], outgoing: Collection[str], match: Mapping[str, int]) -> int:
    """Return the highest index stored by a majority of ``voters`` and, if not empty, of ``outgoing``."""
    index = committed_index(voters, match)
    return min(index, committed_index(outgoing, match)) if outgoing else index


def joint_tally(voters: Collection[str], outgoing: Collection[str], votes: Mapping[str, bool]) -> Vote:
    """Return the status of an election that needs a majority of ``voters`` and, if not empty, of ``outgoing``."""
    outcomes = {tally(voters, votes)} | ({tally(outgoing, votes)} if outgoing else set())
    if Vote.LOST in outcomes:
        return Vote.LOST
    return Vote.PENDING if Vote.PENDING in outcomes else Vote.WON

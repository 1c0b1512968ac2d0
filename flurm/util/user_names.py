"""The comparison of user names that keeps two people with the same uid apart.

A uid alone does not identify a person. Hosts that were installed one by one give it to different people, and `useradd`
gives it to the next account once its owner is deleted. So a cluster without a slurm.conf records the name beside the
uid in credentials, jobs and stored files, and compares both.

A name is None where it is unknown: under a slurm.conf, in old records, and on a host without the account. The uid then
decides alone.
"""

from __future__ import annotations


def is_same_user(name: str | None, other_name: str | None) -> bool:
    """Return whether two names with the same uid stand for one person. Case is ignored, as in accounting."""
    return name == other_name or not name or not other_name or name.lower() == other_name.lower()


def describe_conflict(uid: int, name: str | None, other_name: str | None, where: str) -> str:
    """Return the refusal for the user `name`, whose uid has another name in a place such as "on node1"."""
    return f"uid {uid} of user {name} belongs to {other_name} {where} (no two users may have the same uid)"

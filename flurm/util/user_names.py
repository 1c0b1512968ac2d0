"""Which accounts are people, and the comparison of names that keeps two people with the same uid apart.

A uid alone does not identify a person. Hosts that were installed one by one give it to different people, and `useradd`
gives it to the next account once its owner is deleted. A joined cluster translates ordinary accounts by name
(`flurm.core.users`). Any other account, and any other cluster without a slurm.conf, needs the same uid on all hosts, so
credentials, jobs and stored files record the name beside the uid, and both are compared.

A name is None where it is unknown: under a slurm.conf, in old records, and on a host without the account. The uid then
decides alone.
"""

FIRST_UID = 1000
RESERVED_UIDS = range(60_000, 65_536)
"""The uids of `nobody` and of services that get theirs at run time."""
NO_ACCOUNT_ID = 0xFFFFFFFD
"""The id of a user or group that a host does not have. It owns nothing, and is none of Slurm's special values."""


def is_ordinary_uid(uid: int) -> bool:
    """Return whether a uid belongs to a person, and not to root or a service."""
    return FIRST_UID <= uid < NO_ACCOUNT_ID and uid not in RESERVED_UIDS


def is_same_user(name: str | None, other_name: str | None) -> bool:
    """Return whether two names with the same uid stand for one person. Case is ignored, as in accounting."""
    return name == other_name or not name or not other_name or name.lower() == other_name.lower()


def describe_conflict(uid: int, name: str | None, other_name: str | None, where: str) -> str:
    """Return the refusal for the user `name`, whose uid has another name in a place such as "on node1"."""
    return f"uid {uid} of user {name} belongs to {other_name} {where} (no two users may have the same uid)"

"""The recorded job listings to compare with, and the fields that may differ from slurmctld's."""

from tests.support.bridge import recorded

CASES = [
    (release, version, moment)
    for release in recorded.RELEASES
    for version in recorded.VERSIONS[release]
    for moment in ("running", "pending", "mixed")
]
UNTRACKED_FIELDS = {
    "array": {"accrue_time"},
    "long": {"accrue_time", "tres_alloc_str", "bitflags"},
    "two": {"max_nodes"},
}
"""Fields that may differ, by job name, because the core does not track them.

slurmctld tracks the accrue time of array tasks separately from their eligible time, and keeps traces of an allocation
lost to a node failure. The core also does not record how a pending array was cancelled: slurmctld drops the task list
if scancel named the tasks, as it does when given a filter, and keeps it otherwise.
"""

"""Fictitious machine versions whose effect is easy to observe."""

from flurm.core import versions
from flurm.core.apply import RULES
from flurm.core.commands import SubmitJob
from flurm.core.compat import dispatch, old_rules
from flurm.core.jobs import submission


def add_version(monkeypatch):
    """Support one more machine version, which changes no rule."""
    version = max(versions.VERSIONS) + 1
    monkeypatch.setitem(versions.VERSIONS, version, versions.MachineVersion())
    monkeypatch.setattr(dispatch, "NEWEST_VERSION", version)


def give_jobs_nice_from(monkeypatch, version):
    """Make `version` the first machine version in which every submitted job gets nice 7 and an admin comment."""
    row = dispatch.rule_table(dispatch.replace(_submit_with_nice, submission.submit))
    monkeypatch.setitem(old_rules.OLD_RULES, version - 1, old_rules.OLD_RULES.get(version - 1, {}) | row)
    monkeypatch.setitem(RULES, SubmitJob, _submit_with_nice)


@dispatch.versioned
def _submit_with_nice(cluster, command):
    return submission.submit(cluster, command.with_(spec=command.spec.with_(nice=7, admin_comment="nice")))

"""The logs of every frozen machine version still give the replies and the states that they gave when recorded."""

import functools
import json
from typing import get_args

import pytest

from flurm.core import apply, commands, versions
from flurm.core.compat import dispatch, old_rules
from flurm.core.effects import Rejected
from flurm.core.outcome import Outcome
from tests.support.upgrade.frozen import (
    UNRELEASED_VERSIONS,
    corpus,
    directory_of,
    frozen_versions,
    schema,
    unfrozen_versions,
)
from tests.thorough import THOROUGH, thorough_only

pytestmark = pytest.mark.old_machine_version


@functools.lru_cache(maxsize=1)
def load_logs(version):
    return corpus.read(directory_of(version))


def test_every_machine_version_of_a_release_is_frozen():
    # The corpus of version 2 holds the logs of version 1 too.
    known = sorted([1, *UNRELEASED_VERSIONS, *frozen_versions(), *unfrozen_versions()])
    assert known == sorted(versions.VERSIONS), "run `python -m tests.support.upgrade.frozen`"


@pytest.mark.timeout(600)
@pytest.mark.parametrize("version", frozen_versions())
def test_replay_gives_the_recorded_replies_and_states(version):
    sample_step = 24 if version == frozen_versions()[-1] else 96
    logs = load_logs(version)[:: 1 if THOROUGH else sample_step]
    differences = [diff for log in logs if (diff := corpus.first_difference(log, version))]
    advice = f"{len(differences)} logs replay differently. A change to `apply` needs a new machine version."
    assert not differences, "\n".join([advice, *differences[:5]])


def test_corpus_has_every_command_accepted_and_rejected():
    steps = (step for log in load_logs(frozen_versions()[-1]) for step in log.steps)
    recorded = {(type(commands.decode(step.command)), isinstance(step.reply, Rejected)) for step in steps}
    kinds = get_args(commands.AnyCommand)
    if unfrozen_versions():  # Its new commands have no corpus yet.
        frozen = json.loads((directory_of(frozen_versions()[-1]) / schema.FILE).read_text())["roots"]["command"]
        kinds = [kind for kind in kinds if ["class", f"commands.{kind.__name__}"] in frozen]
    expected = {(kind, False) for kind in kinds} | {(kind, True) for kind in kinds if "Rejected" in kind.__doc__}
    assert expected - recorded <= {(commands.RecordAccounts, True)}  # That needs a state too large to record.


@thorough_only
def test_corpus_sets_every_field_that_its_version_added():
    previous, newest = (schema.read(directory_of(version)) for version in frozen_versions()[-2:])
    added = schema.added_fields(previous, newest) - {"Device.owner"}  # It is set only during node selection.
    assert added
    assert added - corpus.fields_in_use(load_logs(frozen_versions()[-1])) == set()


@thorough_only
@pytest.mark.timeout(600)
@pytest.mark.parametrize("rule", old_rules.OLD_RULES[frozen_versions()[-1] - 1], ids=lambda rule: rule[1])
def test_corpus_detects_the_return_to_a_rule_of_the_previous_version(rule, monkeypatch):
    version = frozen_versions()[-1]
    old, as_of = old_rules.OLD_RULES[version - 1][rule], dispatch.as_of
    monkeypatch.setattr(dispatch, "NEWEST_VERSION", versions.NEWEST_VERSION + 1)  # The newest one skips `as_of`.
    monkeypatch.setattr(dispatch, "as_of", lambda n, f: old if (f.__module__, f.__name__) == rule else as_of(n, f))
    assert any(corpus.first_difference(log, version) for log in load_logs(version))


def test_changed_rule_is_detected(monkeypatch):
    monkeypatch.setitem(apply.RULES, commands.LaunchDone, lambda cluster, _: Outcome(cluster))
    version = frozen_versions()[-1]
    difference = next(filter(None, (corpus.first_difference(log, version) for log in load_logs(version))))
    assert "gives another state: {'type': 'LaunchDone'" in difference

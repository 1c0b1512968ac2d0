"""Tests of the TLA+ specifications: TLC detects their mutants, and they match the code."""

import re

import pytest

from flurm.core.jobs.lifecycle import TRANSITIONS
from flurm.core.records.enums import JobState
from specs import tlc
from specs.__main__ import check_model, main
from specs.models import MODELS, MUTANTS, Model
from tests.thorough import thorough_only

SMOKE = ("JobLifeCycle", "requeue skips COMPLETING")
"""The one mutant that is checked here. `make tla` checks them all."""


@thorough_only
@pytest.mark.tla
@pytest.mark.timeout(600)
@pytest.mark.usefixtures("require_tlc")
@pytest.mark.parametrize("mutant", [pytest.param(m, id=m.title) for m in MUTANTS if (m.spec, m.name) == SMOKE])
def test_mutant_violates_expected_invariant(mutant: Model):
    result = check_model(mutant)
    assert result.violated == mutant.expected, result.output[-3000:]


def test_spec_job_transitions_match_code():
    text = (tlc.SPECS_DIR / "JobLifeCycle.tla").read_text()
    table = text[text.index("Transitions == {") : text.index("HasTransition(state, event)")]
    spec = set(re.findall(r'<<"(\w+)", "([\w ]+)", "(\w+)">>', table))
    assert '<<state, "requeue", "PENDING">> : state \\in Finished' in table
    finished = {state for state in JobState if state.is_finished}
    spec |= {(state.name, "requeue", "PENDING") for state in finished}
    assert spec == {(before.name, event, after.name) for (before, event), after in TRANSITIONS.items()}
    assert set(re.findall(r'"(\w+)"', text[text.index("Finished == {") : text.index("Holding ==")])) == {
        state.name for state in finished
    }


def test_every_mutant_bug_is_defined_in_its_spec():
    for mutant in MUTANTS:
        assert (
            f'Bug = "{mutant.bug}"' in (tlc.SPECS_DIR / f"{mutant.spec}.tla").read_text()
            or f'Bug # "{mutant.bug}"' in (tlc.SPECS_DIR / f"{mutant.spec}.tla").read_text()
        ), mutant.bug


def test_every_bug_in_spec_has_a_mutant():
    for path in tlc.SPECS_DIR.glob("*.tla"):
        known = set(re.findall(r'Bug [=#] "([^"]+)"', path.read_text()))
        assert known == {mutant.bug for mutant in MUTANTS if mutant.spec == path.stem}


@pytest.mark.parametrize("spec", ["Raft", "JobLifeCycle", "Scheduling", "Failover"])
def test_violation_in_one_model_fails_whole_check(spec, monkeypatch, capsys):
    """Fakes a TLC run that reports a mutant's violation for a model that should pass."""
    broken = next(mutant for mutant in MUTANTS if mutant.spec == spec)
    sound = next(model for model in MODELS if model.spec == spec and model.size == "default")
    result = tlc.parse_output(
        f"Error: Invariant {broken.expected} is violated.\n12 states generated, 7 distinct states found"
    )
    monkeypatch.setattr(tlc, "find", lambda: None)
    monkeypatch.setattr("specs.__main__.check_model", lambda model, workers: result)
    assert main([sound.title]) == 1
    assert f"violates {broken.expected}: NOT AS EXPECTED" in capsys.readouterr().out


def test_summary_lists_explored_states_per_spec(monkeypatch, capsys):
    output = "Model checking completed. No error has been found.\n12 states generated, 7 distinct states found, 0 left"
    monkeypatch.setattr(tlc, "find", lambda: None)
    monkeypatch.setattr("specs.__main__.check_model", lambda model, workers: tlc.parse_output(output, seconds=1.5))
    assert main(["Scheduling"]) == 0
    runs = sum(model.spec == "Scheduling" and model.size == "default" for model in MODELS)
    table = capsys.readouterr().out.split("states explored")[1].splitlines()
    assert table[1].split() == ["Scheduling", str(runs), str(12 * runs), str(7 * runs), str(1.5 * runs)]


def test_model_titles_are_unique():
    titles = [model.title for model in (*MODELS, *MUTANTS)]
    assert len(titles) == len(set(titles))


def test_violated_liveness_property_is_named_if_only_one_is_checked():
    output = "Error: Temporal properties were violated.\n12 states generated, 7 distinct states found, 0 states left"
    assert tlc.parse_output(output, ("NoStarvation",)).violated == "NoStarvation"
    assert not tlc.parse_output(output, ("NoStarvation",)).passed


def test_violated_action_property_is_named_from_its_line_number():
    line = (tlc.SPECS_DIR / "JobLifeCycle.tla").read_text().splitlines().index("TerminalStaysTerminal ==") + 2
    output = f"Error: Action property line {line}, col 5 to line {line}, col 9 of module JobLifeCycle is violated."
    assert tlc.parse_output(output).violated == "TerminalStaysTerminal"

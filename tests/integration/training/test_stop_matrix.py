"""Real training programs continue from their newest whole save, however they were started and however their run ended.

The selected cases share one lab and run at the same time. Select one with `-k pytorch-direct-pause`.
"""

import itertools
import tempfile
from pathlib import Path

import pytest

from tests.support.faults.training import needs_torch
from tests.support.hosts.image_lab import needs_podman
from tests.support.hosts.network import Network, needs_hosts
from tests.support.training.cases import CASES, EXPORTED, PAIRWISE_CASES, PROGRAMS, Ending, Wrapper
from tests.support.training.lab import TrainingLab
from tests.support.training.runs import Matrix, parse_runs
from tests.thorough import in_lab, thorough_only

LAB_CASES = {"pytorch-srun-pause", "torchrun-uv-cancel"}


def test_table_covers_every_pair_of_program_wrapper_and_ending():
    factors = {"program": PROGRAMS, "wrapper": Wrapper, "ending": Ending}
    for first, second in itertools.combinations(factors, 2):
        covered = {(getattr(case, first), getattr(case, second)) for case in PAIRWISE_CASES}
        assert covered == set(itertools.product(factors[first], factors[second]))


def with_marks(case):
    marks = [needs_podman] if case.wrapper is Wrapper.CONTAINER else []
    if str(case) in LAB_CASES:
        marks.append(in_lab)
    return pytest.param(case, id=str(case), marks=marks)


@pytest.fixture(scope="module")
def matrix(request):
    items = [item for item in request.session.items if item.module is request.module and "case" in item.fixturenames]
    cases = [item.callspec.params["case"] for item in items if not is_skipped(item)]
    with (
        tempfile.TemporaryDirectory() as directory,
        Network(Path(directory), has_slurm=False) as network,
        Matrix.play(TrainingLab(network, Path(directory)), cases) as matrix,
    ):
        yield matrix


def is_skipped(item):
    return any(mark.args[0] for mark in item.iter_markers("skipif"))


@thorough_only
@needs_hosts
@needs_torch
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("case", [with_marks(case) for case in CASES])
def test_next_run_continues_from_the_newest_whole_save(matrix, case):
    outcome, undisturbed = matrix.outcomes[case].result(), matrix.undisturbed[case.program].result()
    print(outcome.describe())
    assert undisturbed.final_state == "COMPLETED", undisturbed.describe()

    assert outcome.final_state == "COMPLETED"
    _, next_run = parse_runs(outcome.output)
    assert int(next_run[0].value) >= outcome.oldest_allowed_step > 0
    assert next_run[-1][:2] == parse_runs(undisturbed.output)[0][-1][:2], "the weights differ"

    until_finished, _, after_finished = outcome.output.partition("finished with weights")
    assert (EXPORTED in until_finished, EXPORTED in after_finished) == (False, case.has_later_lines)
    assert outcome.changed_files == ""
    assert "slurmstepd: error" not in outcome.output
    if case.must_save_when_stopped:
        assert "flurm: the run saved " in outcome.output

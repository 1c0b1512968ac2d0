"""Fuzz every decoder of network input for a few seconds. `make fuzz` runs for longer."""

import subprocess
import sys
from random import Random

import pytest

from tests.support.fuzz.__main__ import fuzz, save_failing_input
from tests.support.fuzz.mutate import mutations
from tests.support.fuzz.targets import TARGETS, seed_inputs, target_name

SECONDS = 6  # `make fuzz` runs for longer.


@pytest.mark.timeout(60 + 2 * SECONDS)
def test_no_mutated_input_breaks_a_decoder(tmp_path):
    seed = 1
    result = fuzz(SECONDS, seed)
    if result.error is not None and result.failing is not None:
        path = save_failing_input(result.failing, tmp_path)
        raise AssertionError(f"to reproduce: python -m tests.support.fuzz --replay {path}") from result.error
    assert result.inputs.keys() == TARGETS.keys()


def test_the_same_seed_gives_the_same_inputs():
    corpus = list(seed_inputs(Random(7)))[-20:]

    def first_inputs(seed: int) -> list[bytes]:
        inputs = mutations(corpus, Random(seed))
        return [next(inputs) for _ in range(200)]

    assert first_inputs(3) == first_inputs(3) != first_inputs(4)


def test_saved_input_can_be_replayed(tmp_path):
    data = next(iter(seed_inputs(Random(1))))
    path = save_failing_input(data, tmp_path)
    command = [sys.executable, "-m", "tests.support.fuzz", "--replay", str(path)]
    result = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)
    assert result.stdout == f"target {target_name(data)}, {len(data)} bytes\n"

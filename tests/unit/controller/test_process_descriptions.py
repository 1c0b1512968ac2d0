"""Every supervised process says what it does."""

import pytest

from flurm.otp import Supervisor
from flurm.otp.specs import resolve_start


def descriptions(name, spec):
    yield name, spec.description
    for child in spec.children:
        if isinstance(start := resolve_start(child.start), Supervisor):
            yield from descriptions(child.id, start)
        else:
            yield child.id, child.description


@pytest.mark.parametrize("root", ["flurm_sup", "flurmd_sup", "flurmdbd_sup"])
def test_every_process_has_a_description_that_fits_on_its_line(root):
    described = dict(descriptions(root, resolve_start(f"supervisors.{root}:SPEC")))
    assert [name for name, text in described.items() if not 0 < len(text) <= 60] == []

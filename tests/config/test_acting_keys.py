"""Every key of slurm.conf that FLURM is said to act on has a test that changes it and sees the difference.

Such a test names its keys: `@pytest.mark.keys("KillWait", "PartitionName.MaxTime", "PrologFlags.Serial")`. The stories
for clients (tests/slurm/scenarios) name theirs by their `conf` lines; what happens then is what real Slurm does.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from flurm.config.slurmconf import SLURM_CONF, parse_slurm_conf
from flurm.config.slurmconf.keys import State
from flurm.config.slurmconf.parameters import PARAMETERS
from tests.slurm.story import stories

TESTS = Path(__file__).parents[1]


def acting() -> set[str]:
    """Keys, keys of records and words in values."""
    records = {
        f"{record.name}.{key.name}"
        for record in SLURM_CONF.records.values()
        for key in record.keys
        if key.state is State.ACTS
    }
    words = {f"{each.key}.{each.name}" for each in PARAMETERS if each.state is State.ACTS}
    return {key.name for key in SLURM_CONF.keys if key.state is State.ACTS} | records | words


@cache
def marked() -> frozenset[str]:
    """What the marks of all tests name."""
    return frozenset(name for path in TESTS.rglob("test_*.py") for name in _marks(ast.parse(path.read_text())))


def _marks(tree: ast.AST) -> Iterator[str]:
    for each in ast.walk(tree):
        if isinstance(each, ast.Call) and ast.unparse(each.func) == "pytest.mark.keys":
            yield from (ast.literal_eval(argument) for argument in each.args)


def told() -> Iterator[str]:
    """What the lines of the stories' clusters set."""
    for conf in {story.conf for story in stories()}:
        parsed = parse_slurm_conf("\n".join(conf) + "\n")
        for setting in parsed.settings:
            yield setting.key
            yield from (f"{setting.key}.{word.partition('=')[0]}" for word in setting.value.split(","))
        for name, records in parsed.records.items():
            yield from (f"{name}.{key}" for record in records for key in record.settings)


def test_every_key_that_acts_is_seen_acting():
    seen = marked() | set(told())
    seen |= {name.partition(".")[0] for name in seen}  # a key whose words act
    assert sorted(acting() - seen) == []


def test_marks_name_keys_that_act():
    assert sorted(marked() - acting()) == []

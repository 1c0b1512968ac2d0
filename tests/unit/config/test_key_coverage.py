"""A check that each slurm.conf key that FLURM implements has a test that sets it and observes the effect.

Such a test declares its keys: `@pytest.mark.keys("KillWait", "PartitionName.MaxTime", "PrologFlags.Serial")`. The
client scenarios, which are compared with real Slurm, declare theirs through their `conf` lines.
"""

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from flurm.config.slurmconf import SLURM_CONF, parse_slurm_conf
from flurm.config.slurmconf.keys import Support
from flurm.config.slurmconf.parameters import PARAMETERS
from tests.support.slurm.scenarios import load_scenarios

TESTS = Path(__file__).parents[2]


def implemented_keys() -> set[str]:
    """Return the implemented top-level keys, record keys and parameters within values."""
    records = {
        f"{record.name}.{key.name}"
        for record in SLURM_CONF.records.values()
        for key in record.keys
        if key.state is Support.SUPPORTED
    }
    parameters = {
        f"{parameter.key}.{parameter.name}" for parameter in PARAMETERS if parameter.state is Support.SUPPORTED
    }
    return {key.name for key in SLURM_CONF.keys if key.state is Support.SUPPORTED} | records | parameters


@cache
def marked_keys() -> frozenset[str]:
    """Return the keys declared by `pytest.mark.keys` in all tests."""
    sources = (path.read_text() for path in TESTS.rglob("test_*.py"))
    return frozenset(name for source in sources if "mark.keys" in source for name in _marks(ast.parse(source)))


def _marks(tree: ast.AST) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "pytest.mark.keys":
            yield from (ast.literal_eval(argument) for argument in node.args)


def scenario_keys() -> Iterator[str]:
    """Yield the keys that the scenarios' `conf` lines set."""
    for conf in {scenario.conf for scenario in load_scenarios()}:
        parsed = parse_slurm_conf("\n".join(conf) + "\n")
        for setting in parsed.settings:
            yield setting.key
            yield from (f"{setting.key}.{token.partition('=')[0]}" for token in setting.value.split(","))
        for name, records in parsed.records.items():
            yield from (f"{name}.{key}" for record in records for key in record.settings)


def test_every_implemented_key_has_a_test():
    covered = marked_keys() | set(scenario_keys())
    covered |= {name.partition(".")[0] for name in covered}  # A covered parameter also covers its key.
    assert sorted(implemented_keys() - covered) == []


def test_marks_name_only_implemented_keys():
    assert sorted(marked_keys() - implemented_keys()) == []

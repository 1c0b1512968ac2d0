"""How the workers share a thorough run. xdist gives each a whole file or class at a time, those with most tests first,
so a file of a few long tests begins last and one worker has it alone. Here such files begin first, in portions."""

from __future__ import annotations

import functools
import itertools

from xdist.scheduler import LoadScopeScheduling

PORTIONS = {
    "sim/test_mutants.py": 1,
    "slurm/test_waits.py": 1,
    "sim/test_tree.py": 1,
    "steps/test_stories.py": 1000,
    "resources/test_machine.py": 1,
    "steps/test_mishaps.py": 5,
    "federation/test_stories.py": 1,
    "faults/test_rolling.py": 1000,
    "scheduling/test_three.py": 1,
    "accounting/test_three.py": 1,
    "fuzz/test_fuzz.py": 1000,
    "sim/test_raising.py": 1000,
    "scheduling/test_stories.py": 3,
    "sim/test_always_raising.py": 1000,
    "client/test_goldens.py": 30,
    "scheduling/test_properties.py": 2,
    "accounting/test_stories.py": 4,
    "resources/test_table.py": 1,
    "slurm/test_drop_in.py": 1000,
    "first_minute/test_readme.py": 1,
    "resources/test_stories.py": 3,
    "resources/test_properties.py": 1,
    "accounting/test_daemon.py": 3,
    "client/test_typed_commands.py": 1,
    "protocol/test_round_trips.py": 500,
    "clusters/test_stories.py": 1,
    "power/test_beside_slurm.py": 1,
    "plugins/test_beside_slurm.py": 1,
    "buffers/test_beside_slurm.py": 1,
}
"""How many tests of a file or class go together; none may need another. Those that compute and those that wait take
turns, so that the processors have work."""


def portions(tests: list[str]) -> list[list[str]]:
    """Those of the long files: the first of each, then the second of each, and so on."""
    by_file = []
    for file, size in PORTIONS.items():
        own = (each for each in tests if each.startswith(f"tests/{file}::"))
        classes = [list(each) for _, each in itertools.groupby(own, lambda test: test.rpartition("::")[0])]
        by_file.append([each[at : at + size] for each in classes for at in range(0, len(each), size)])
    return [each for turn in itertools.zip_longest(*by_file) for each in turn if each]


class LongOnesFirst(LoadScopeScheduling):
    """`--dist loadscope` for all other files."""

    @functools.cached_property
    def _portion_of(self) -> dict[str, str]:
        return {test: portion[0] for portion in portions(self.collection) for test in portion}

    def _split_scope(self, nodeid: str) -> str:
        return self._portion_of.get(nodeid) or super()._split_scope(nodeid)

    def _assign_work_unit(self, node) -> None:
        if first := next((each for each in self._portion_of.values() if each in self.workqueue), None):
            self.workqueue.move_to_end(first, last=False)
        super()._assign_work_unit(node)

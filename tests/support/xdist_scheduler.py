"""An xdist scheduler that keeps all workers and processors busy.

xdist assigns a whole file or class at a time, starting with those that have the most tests. A file with a few slow
tests therefore starts last and runs on one worker, and the tests that mostly wait all run at the same time. This
scheduler starts slow files first, splits them into batches, and mixes the other files in a fixed pseudo-random order.
"""

import functools
import itertools
import zlib

from xdist.scheduler import LoadScopeScheduling

BATCH_SIZES = {
    "simulation/cluster/test_mutants.py": 1,
    "compat/slurm/test_slow_timers.py": 1,
    "simulation/cluster/test_cluster_simulation.py": 1,
    "compat/steps/test_scenarios.py": 1000,
    "integration/resources/test_cgroups_in_vm.py": 1,
    "integration/steps/test_client_faults.py": 5,
    "compat/federation/test_scenarios.py": 1,
    "integration/faults/test_rolling_upgrade.py": 1000,
    "integration/scheduling/test_failover.py": 1,
    "integration/accounting/test_replicated_history.py": 1,
    "integration/fuzz/test_fuzz.py": 1000,
    "simulation/cluster/test_exception_injection.py": 1000,
    "compat/scheduling/test_scenarios.py": 3,
    "simulation/cluster/test_persistent_exceptions.py": 1000,
    "compat/client/test_goldens.py": 30,
    "unit/scheduling/test_properties.py": 2,
    "compat/accounting/test_scenarios.py": 4,
    "compat/resources/test_allocation_table.py": 1,
    "compat/slurm/test_drop_in.py": 1000,
    "integration/install/test_readme.py": 1,
    "compat/resources/test_scenarios.py": 3,
    "unit/resources/test_properties.py": 1,
    "integration/accounting/test_flurmdbd.py": 3,
    "compat/client/test_query_command_lines.py": 1,
    "unit/protocol/test_round_trips.py": 500,
    "compat/multi_cluster/test_scenarios.py": 1,
    "compat/power/test_against_slurm.py": 1,
    "compat/spank/test_against_slurm.py": 1,
    "compat/burst_buffer/test_against_slurm.py": 1,
    "integration/upgrade/test_frozen_logs.py": 1000,
    "integration/upgrade/test_rolling_from_release.py": 1000,
    "integration/upgrade/test_frozen_installations.py": 1000,
    "compat/slurm/test_clients.py": 1000,
    "integration/upgrade/test_hot_upgrade_refusals.py": 1000,
    "integration/training/test_torchrun.py": 1000,
    "simulation/otp/test_against_model.py": 1000,
    "integration/fault_tolerance/test_fencing.py": 1000,
    "integration/upgrade/test_restart_under_load.py": 1000,
    "integration/deploy/test_compose_upgrade.py": 1000,
    "integration/api/test_pip_install.py": 1000,
    "integration/deploy/test_compose.py": 1000,
    "integration/compose/test_podman.py": 1000,
    "integration/bench/test_bench.py": 1000,
}
"""The number of tests per batch for each slow file. Tests in these files must not depend on each other.

CPU-bound files alternate with files that mostly wait, to keep the processors busy.
"""


def batch_slow_tests(tests: list[str]) -> list[list[str]]:
    """Split the tests of the slow files into batches, ordered round-robin across the files."""
    by_file = []
    for file, size in BATCH_SIZES.items():
        file_tests = (item for item in tests if item.startswith(f"tests/{file}::"))
        classes = [list(item) for _, item in itertools.groupby(file_tests, lambda test: test.rpartition("::")[0])]
        by_file.append([item[start : start + size] for item in classes for start in range(0, len(item), size)])
    return [item for round_batches in itertools.zip_longest(*by_file) for item in round_batches if item]


class SlowFilesFirstScheduling(LoadScopeScheduling):
    """A `--dist loadscope` scheduler that assigns batches of the slow files before all other tests."""

    @functools.cached_property
    def _scope_by_test(self) -> dict[str, str]:
        """The scope of each slow test, which is the ID of the first test in its batch."""
        return {test: batch[0] for batch in batch_slow_tests(self.collection) for test in batch}

    def _split_scope(self, nodeid: str) -> str:
        return self._scope_by_test.get(nodeid) or super()._split_scope(nodeid)

    def _assign_work_unit(self, node) -> None:
        slow = next((scope for scope in self._scope_by_test.values() if scope in self.workqueue), None)
        first = slow or min(self.workqueue, key=lambda scope: zlib.crc32(scope.encode()))
        self.workqueue.move_to_end(first, last=False)
        super()._assign_work_unit(node)

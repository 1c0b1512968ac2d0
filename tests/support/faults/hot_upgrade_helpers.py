"""Edited copies of the source tree, built as releases for hot upgrade tests."""

import shutil
from pathlib import Path

import flurm
from flurm.otp.release import PACKAGES
from tests.support.faults.daemons import Daemons

SOURCE_ROOT = Path(flurm.__file__).parent.parent

# These edits change the state layout of three actors, a scheduling policy and one message.
UPGRADE_EDITS: dict[str, tuple[tuple[str, str], ...]] = {
    "actors/job_manager.py": (
        ("    submitted: int = 0\n", "    submitted: int = 0\n    generation: int = 0\n"),
        ("    vsn = 1\n", "    vsn = 2\n"),
        (
            "    def handle_call(",
            "    def code_change(self, old_vsn, state, extra):\n"
            "        if isinstance(old_vsn, Down):\n"
            "            return State(state.ended, state.submitted)\n"
            "        return State(state.ended, state.submitted, 2)\n\n"
            "    def handle_call(",
        ),
        (
            "import msgspec\n",
            "import msgspec\nfrom flurm.otp.upgrade import Down\n",
        ),
    ),
    "actors/queue_manager.py": (
        ("PackedOrder = ()\n", "PackedOrder = ()\n    sorted: int = 0\n"),
        ("    vsn = 1\n", "    vsn = 2\n"),
        ("return State()\n", "return State(state.cluster, state.now_s, state.order)\n"),
        ("State(cluster, now_s, order,", "State(cluster, now_s, order, state.sorted + 1,"),
    ),
    "actors/partition_manager.py": (
        ('return Ok({"changes": 0})', 'return Ok({"changed": 0})'),
        ("    vsn = 1\n", "    vsn = 2\n"),
        ('state["changes"] += 1', 'state["changed"] += 1'),
        (
            "    def handle_call(",
            "    def code_change(self, old_vsn, state, extra):\n"
            '        if "changes" in state:\n'
            '            return {"changed": state["changes"]}\n'
            '        return {"changes": state["changed"]}\n\n'
            "    def handle_call(",
        ),
    ),
    "flurm/sched/policies.py": (
        (
            "        return self._planner.plan(cluster, order, now_s, depth=depth)\n",
            '        order = tuple(each for each in order if cluster.jobs[each].script.name != "later")\n'
            "        return self._planner.plan(cluster, order, now_s, depth=depth)\n",
        ),
    ),
    "flurm/sched/diagnostics/explain.py": (("There is no job {job_id}.", "No job has the number {job_id}."),),
}
FAILING_EDITS = {
    "actors/queue_manager.py": (
        ("return State(state.cluster,", "raise ValueError('not today')\n        return State(state.cluster,"),
    )
}


def build_release(
    directory: Path, cluster: Daemons, version: str, *edits: dict[str, tuple[tuple[str, str], ...]]
) -> Path:
    """Build a release in `directory` from the current source with `edits` applied."""
    copy_source(directory, *edits)
    result = cluster.run("release", "make", "--version", version, str(directory))
    assert result.returncode == 0, result.stderr
    return directory


def copy_source(directory: Path, *edits: dict[str, tuple[tuple[str, str], ...]]) -> None:
    """Copy the current source and its bytecode to `directory` and apply `edits`."""
    for package in PACKAGES:
        shutil.copytree(SOURCE_ROOT / package, directory / package)
    apply_edits(directory, *edits)


def apply_edits(directory: Path, *edits: dict[str, tuple[tuple[str, str], ...]]) -> None:
    """Replace the first occurrence of each text in the files of `directory`."""
    for changes in edits:
        for name, pairs in changes.items():
            path = directory / name
            text = path.read_text()
            for old, new in pairs:
                assert old in text, f"{name}: {old!r}"
                text = text.replace(old, new, 1)
            path.write_text(text)


def explain_missing_job(cluster: Daemons) -> str:
    return cluster.evaluate("scheduler.debug_job(999999)")

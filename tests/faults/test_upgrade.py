"""`flurm upgrade` under load: another release and back, with clients that submit and jobs that run all the while."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import flurm
from flurm.otp.release import PACKAGES
from tests.faults.daemons import Daemons
from tests.faults.load import Load
from tests.thorough import thorough_only

SOURCE = Path(flurm.__file__).parent.parent
INSTALLED = flurm.__version__

# Three processes whose states change shape, a plugin whose policy changes, and a text that was wrong.
CHANGES: dict[str, tuple[tuple[str, str], ...]] = {
    "actors/job_manager.py": (
        ("    collected_s: float = 0.0\n", "    collected_s: float = 0.0\n    generation: int = 0\n"),
        ("    vsn = 1\n", "    vsn = 2\n"),
        (
            "    def handle_call(",
            "    def code_change(self, old_vsn, state, extra):\n"
            "        if isinstance(old_vsn, Down):\n"
            "            return State(state.ended, state.submitted, state.collected_s)\n"
            "        return State(state.ended, state.submitted, state.collected_s, 2)\n\n"
            "    def handle_call(",
        ),
        (
            "import msgspec\n",
            "import msgspec\nfrom flurm.otp.upgrade import Down\n",
        ),
    ),
    "actors/queue_manager.py": (
        ("    order: tuple[int, ...] = ()\n", "    order: tuple[int, ...] = ()\n    sorted: int = 0\n"),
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
    "flurm/sched/explain.py": (("There is no job {job_id}.", "No job has the number {job_id}."),),
}
FAILS = {
    "actors/queue_manager.py": (
        ("return State(state.cluster,", "raise ValueError('not today')\n        return State(state.cluster,"),
    )
}


def release(where: Path, cluster: Daemons, version: str, *edits: dict[str, tuple[tuple[str, str], ...]]) -> Path:
    """This very code, edited, as a release."""
    copied(where, *edits)
    made = cluster.run("release", "make", "--version", version, str(where))
    assert made.returncode == 0, made.stderr
    return where


def copied(where: Path, *edits: dict[str, tuple[tuple[str, str], ...]]) -> None:
    """This very code, edited."""
    for package in PACKAGES:
        shutil.copytree(SOURCE / package, where / package, ignore=shutil.ignore_patterns("__pycache__"))
    for changes in edits:
        for name, pairs in changes.items():
            path = where / name
            text = path.read_text()
            for old, new in pairs:
                assert old in text, f"{name}: {old!r}"
                text = text.replace(old, new, 1)
            path.write_text(text)


def runs(cluster: Daemons) -> str:
    """The version that runs, by what `flurm versions` shows."""
    return next(row["version"] for row in cluster.evaluate("versions()") if row["state"] == "runs")


def explained(cluster: Daemons) -> str:
    return cluster.evaluate("scheduler.debug_job(999999)")


def state(cluster: Daemons) -> dict:
    """The job manager's state."""
    return cluster.evaluate('sys.get_state("flurm_job_manager")')


@thorough_only
@pytest.mark.timeout(600)
def test_a_release_with_new_states_a_new_policy_and_a_fix_goes_in_and_out_under_load(tmp_path):
    with Daemons() as cluster:
        cluster.await_node()
        gate = tmp_path / "gate"
        running = {
            cluster.client.submit(f"until test -e {gate}; do sleep 0.1; done; exit {number}", name=f"running-{number}")
            for number in range(10)
        }
        newer = release(tmp_path / "newer", cluster, "9.0", CHANGES)
        broken = release(tmp_path / "broken", cluster, "9.1", CHANGES, FAILS)
        load = Load(cluster, clients=4, pause_s=0.5)  # slow machines run so many as well, and their queue stays short
        load.start()
        try:
            before = {row["name"]: row["pid"] for row in _workers(cluster)}
            assert runs(cluster) == INSTALLED
            assert explained(cluster) == "There is no job 999999."

            refused = cluster.run("upgrade", "--dry-run", str(broken))
            failed = cluster.run("upgrade", str(broken))
            assert (refused.returncode, refused.stderr) == (1, failed.stderr)
            assert (failed.returncode, "code_change of flurm_queue_manager failed" in failed.stderr) == (1, True)
            assert (runs(cluster), explained(cluster)) == (INSTALLED, "There is no job 999999.")
            assert "generation" not in state(cluster)

            rehearsed = cluster.run("upgrade", "--dry-run", str(newer))
            assert rehearsed.returncode == 0 and "actors.queue_manager" in rehearsed.stdout, rehearsed
            assert runs(cluster) == INSTALLED

            upgraded = cluster.run("upgrade", str(newer))
            assert upgraded.returncode == 0, upgraded.stderr
            assert (runs(cluster), explained(cluster)) == ("9.0", "No job has the number 999999.")
            assert state(cluster)["generation"] == 2
            later = cluster.client.submit("true", name="later")
            cluster.await_end({cluster.client.submit("true", name="sooner")})
            assert cluster.client.jobs()[later].job_state == 0

            back = cluster.run("upgrade", "--rollback")
            assert back.returncode == 0, back.stderr
            assert (runs(cluster), explained(cluster)) == (INSTALLED, "There is no job 999999.")
            assert "generation" not in state(cluster)
            cluster.await_end({later})
            assert {row["name"]: row["pid"] for row in _workers(cluster)} == before
        finally:
            load.stop()
        assert load.failed == []
        assert len(load.acknowledged) > 20
        gate.touch()
        ended = cluster.await_end(running)
        assert sorted(ended[job_id].exit_code >> 8 for job_id in running) == list(range(10))
        load.check()
        assert all(row["restarts"] == 0 for row in _workers(cluster))


@thorough_only
def test_what_is_served_over_http_is_of_the_release_that_runs_and_the_doors_stay_open(tmp_path):
    with Daemons(embedded_node=False) as cluster:
        fix = ("return JSONResponse(status())", "return JSONResponse({**status(), 'is': 'newer'})")
        newer = release(tmp_path / "newer", cluster, "9.0", {"flurm/web/app.py": (fix,)})

        def is_newer():
            assert cluster.evaluate("x = 2 * 21; x") == 42
            return cluster.ask_http("/api/status").get("is") == "newer"

        assert not is_newer()
        assert cluster.run("upgrade", str(newer)).returncode == 0
        cluster.await_that("the page is the newer one", is_newer)
        assert cluster.run("upgrade", "--rollback").returncode == 0
        cluster.await_that("the page is the older one again", lambda: not is_newer())


@thorough_only
def test_what_cannot_be_upgraded_is_refused_with_the_reason(tmp_path):
    with Daemons() as cluster:
        records = {
            "flurm/core/records/cluster.py": (
                ("closed: str | None = None", "closed: str | None = None\n    more: int = 0"),
            )
        }
        newer = release(tmp_path / "newer", cluster, "9.0", records)
        refused = cluster.run("upgrade", str(newer))
        assert refused.returncode == 1
        assert "flurm.core.records.cluster.Cluster" in refused.stderr and "rolling upgrade" in refused.stderr
        assert cluster.run("upgrade", "nowhere").returncode == 1
        assert cluster.run("upgrade").returncode == 2
        assert "no release before" in cluster.run("upgrade", "--rollback").stderr
        rehearsed = cluster.run("upgrade", "--dry-run", str(newer))
        assert (rehearsed.returncode, rehearsed.stderr) == (1, refused.stderr)
        older = release(tmp_path / "older", cluster, "8.0")
        shown = cluster.run("release", "diff", str(older), str(newer))
        assert 'module = "flurm.core.records.cluster"' in shown.stdout
        assert cluster.client.submit("true")


def _workers(cluster: Daemons) -> list[dict]:
    """The rows of all named processes."""
    found: list[dict] = []

    def walk(row: dict) -> None:
        if row["name"]:
            found.append(row)
        for child in row["children"]:
            walk(child)

    for root in cluster.ask_http("/api/tree"):
        walk(root)
    return found

"""Kill each process of the supervision tree in turn, one per second, while clients submit."""

import http.client
import json
import re
import time
from collections import defaultdict
from typing import Any

import pytest

from tests.support.faults import supervision_tree
from tests.support.faults.daemons import Daemons
from tests.support.faults.load import SubmitLoad
from tests.thorough import THOROUGH, thorough_only

pytestmark = thorough_only

HANDLERS = 8
KILL_INTERVAL_S = 1.0
RECOVERY_TIMEOUT_S = 10.0
INTENSITY, PERIOD_S = 10, 60
"""The documented limit on a supervisor's restarts, within which the kills must stay."""

VICTIMS = (
    *supervision_tree.WORKERS,
    *(name for name in reversed(supervision_tree.SUPERVISORS) if name != supervision_tree.ROOT),
)


class TreeSnapshot:
    """The supervision tree of a running controller, as shown by `flurm tree`."""

    def __init__(self, roots: list[dict[str, Any]]) -> None:
        self.rows: dict[str, dict[str, Any]] = {}
        self.handlers: list[dict[str, Any]] = []
        for root in roots:
            self._add(root)

    def _add(self, row: dict[str, Any]) -> None:
        if row["id"] == "flurm_connection_handler":
            self.handlers.append(row)
        elif row["name"]:
            self.rows[row["name"]] = row
        for child in row["children"]:
            self._add(child)

    @property
    def pids(self) -> dict[str, str]:
        """The PID of each named process."""
        return {name: row["pid"] for name, row in self.rows.items()}

    def is_complete(self) -> bool:
        """Return whether every documented process is running and the handler pool is full."""
        expected = {supervision_tree.ROOT, *supervision_tree.PARENT}
        running = {name for name, row in self.rows.items() if row["status"] == "running"}
        return expected <= running and len(self.handlers) >= HANDLERS and all(row["pid"] for row in self.handlers)


class ActorKiller:
    """A helper that kills a controller's actors and waits for their supervisors to restart them."""

    def __init__(self, cluster: Daemons, mode: str) -> None:
        self.cluster = cluster
        self.mode = mode
        self._next_s = time.monotonic()
        self._restarts_s: defaultdict[str, list[float]] = defaultdict(list)

    def kill(self, name: str) -> set[str]:
        """Kill a process at the next tick that its supervisor tolerates, and return the names of all replaced ones."""
        self._next_s += KILL_INTERVAL_S
        if len(restarts_s := self._restarts_s[supervision_tree.PARENT[name]]) >= INTENSITY:
            self._next_s = max(self._next_s, restarts_s[-INTENSITY] + PERIOD_S + KILL_INTERVAL_S)
        before = self.wait_for_complete_tree()
        time.sleep(max(self._next_s - time.monotonic(), 0))  # the kill rate is part of the test
        assert self.cluster.fetch_json(f"/control/kill/{name}?how={self.mode}", "POST")["killed"] == name
        self.cluster.wait_until(f"{name} is restarted", lambda: self._is_replaced(name, before), RECOVERY_TIMEOUT_S)
        restarts_s.append(time.monotonic())
        after = self.wait_for_complete_tree()
        return {name for name, pid in after.pids.items() if before.pids.get(name) != pid}

    def kill_handler(self) -> set[str]:
        """Kill an unnamed connection handler and return the names of all replaced processes."""
        before = self.wait_for_complete_tree()
        victim = before.handlers[0]["pid"]
        self.cluster.fetch_json(f"/control/kill/{victim}?how={self.mode}", "POST")
        self.cluster.wait_until(
            "the handler is replaced",
            lambda: victim not in _handler_pids(self.wait_for_complete_tree()),
            RECOVERY_TIMEOUT_S,
        )
        after = self.wait_for_complete_tree()
        return {name for name, pid in after.pids.items() if before.pids.get(name) != pid}

    def wait_for_complete_tree(self) -> TreeSnapshot:
        """Wait until every process is running, and return the tree."""
        return self.cluster.wait_until("the tree is complete", self._fetch_if_complete, RECOVERY_TIMEOUT_S)

    def _fetch_if_complete(self) -> TreeSnapshot | None:
        snapshot = self._fetch_tree()
        return snapshot if snapshot is not None and snapshot.is_complete() else None

    def _is_replaced(self, name: str, before: TreeSnapshot) -> bool:
        snapshot = self._fetch_tree()
        return snapshot is not None and snapshot.pids.get(name) not in (None, before.pids[name])

    def _fetch_tree(self) -> TreeSnapshot | None:
        try:
            return TreeSnapshot(self.cluster.fetch_json("/api/tree"))
        except OSError, http.client.HTTPException:  # the exporter itself is being restarted
            return None


VICTIM_STRIDE = 1 if THOROUGH else 4
"""The default test run kills only every fourth process."""


@pytest.mark.parametrize("mode", ["kill", pytest.param("crash", marks=thorough_only)])
def test_killing_each_actor_loses_and_repeats_no_job(mode):
    with Daemons(read_replica="never") as cluster:  # Its start would look like a restart.
        cluster.wait_for_node()
        load, killer, restarts = SubmitLoad(cluster), ActorKiller(cluster, mode), supervision_tree.RestartCounts()
        load.start()
        try:
            assert killer.kill_handler() == set()
            for victim in [*VICTIMS][::VICTIM_STRIDE]:
                assert killer.kill(victim) == supervision_tree.expected_restarts(victim), f"after the death of {victim}"
                restarts.record_kill(victim)
            snapshot = TreeSnapshot(json.loads(cluster.run("tree", "--json").stdout))
            text = cluster.run("tree").stdout
        finally:
            load.stop()
        assert {name: row["restarts"] for name, row in snapshot.rows.items()} == restarts.count
        assert parse_restart_counts(text) == restarts.count
        assert len(load.acknowledged) > 100 // VICTIM_STRIDE
        load.check()
        assert cluster.fetch_json("/health")["status"] == "healthy"


@pytest.mark.parametrize("mode", ["kill", "crash"])
def test_connection_handler_crash_restarts_nothing_else(mode):
    with Daemons() as cluster:
        killer = ActorKiller(cluster, mode)
        assert killer.kill_handler() == set()
        assert sorted(row["restarts"] for row in killer.wait_for_complete_tree().handlers) == [0] * (HANDLERS - 1) + [1]
        cluster.client.ping()


@pytest.mark.parametrize(
    "victim", ["flurm_protocol_decoder", "flurm_queue_manager", "flurm_scheduler_engine", "flurm_tracer"]
)
def test_exceeding_restart_intensity_restarts_supervisor(victim):
    """Ten restarts in 60 s are allowed; the eleventh exceeds the intensity."""
    with Daemons() as cluster:
        killer = ActorKiller(cluster, "kill")
        before = killer.wait_for_complete_tree()
        for _ in range(11):
            pid = killer.wait_for_complete_tree().pids[victim]
            cluster.fetch_json(f"/control/kill/{victim}", "POST")
            cluster.wait_until(
                f"{victim} is replaced",
                lambda pid=pid: killer.wait_for_complete_tree().pids[victim] != pid,
                RECOVERY_TIMEOUT_S,
            )
        after = killer.wait_for_complete_tree()
        supervisor = supervision_tree.PARENT[victim]
        assert {name for name, pid in after.pids.items() if before.pids[name] != pid} == set(
            supervision_tree.walk_subtree(supervisor)
        )
        assert after.rows[supervisor]["restarts"] == 1
        assert after.rows[victim]["restarts"] == 0
        assert cluster.client.submit("true", priority=0)


def test_controller_exits_when_root_supervisor_dies_and_can_restart():
    with Daemons() as cluster:
        cluster.wait_for_node()
        gate = cluster.directory / "gate"
        job_id = cluster.client.submit(f"until test -e {gate}; do sleep 0.05; done; exit 8")
        cluster.fetch_json("/control/kill/flurm_sup", "POST")
        assert cluster.controller.wait(30) == 1
        assert "the root supervisor exited after too many process crashes" in cluster.log.read_text()
        cluster.start()
        gate.touch()
        assert cluster.wait_for_jobs({job_id})[job_id].exit_code == 8 << 8


def parse_restart_counts(text: str) -> dict[str, int]:
    """Parse the restart count of each named process from the output of `flurm tree`."""
    matches = re.findall(r"(flurm_\w+)  <.*restarts (\d+)", text)
    return {name: int(count) for name, count in matches if name != "flurm_connection_handler"}


def _handler_pids(snapshot: TreeSnapshot) -> list[str]:
    return [row["pid"] for row in snapshot.handlers]

"""Every controller thread appears in the supervision tree, as a process or under its owner."""

import ast
import contextlib
import threading
from pathlib import Path

import flurm
from flurm.console.clock_skew import ClockSkewMonitor
from flurm.util.threads import ProcessThread, count_threads_by_owner
from tests.support.controller.three_controllers import ThreeControllers
from tests.support.faults.daemons import Daemons
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

SOURCE = Path(flurm.__file__).parents[1]
THREAD_CONSTRUCTORS = {"threading.Thread", "threading.Timer", "ThreadPoolExecutor"}


def count_threads(row):
    """Return the number of threads that a tree row and its descendants account for."""
    return (
        (row["pid"] is not None and not row["dispatched"])
        + sum(row["threads"].values())
        + sum(map(count_threads, row["children"]))
    )


@thorough_only
def test_tree_accounts_for_every_kernel_thread():
    with Daemons() as cluster:
        cluster.wait_for_node()
        cluster.wait_for_jobs({cluster.client.submit("true")})
        cluster.evaluate("versions()")

        def counts_match():
            in_tree = sum(count_threads(root) for root in cluster.fetch_json("/api/tree"))
            return in_tree == len(list(Path(f"/proc/{cluster.controller.pid}/task").iterdir()))

        names = "[each.name for each in __import__('threading').enumerate()]"
        assert cluster.wait_until("the tree has all threads", counts_match, 10), cluster.evaluate(names)
        (root,) = cluster.fetch_json("/api/tree")
        core = next(child for child in root["children"] if child["id"] == "flurm_core_sup")
        threads = {child["id"]: child["threads"] for child in core["children"]}
        assert threads["flurm_consensus"] == {"writes the Raft log": 1}
        assert root["threads"]["waits for a shutdown request"] == 1
        output = cluster.run("tree").stdout
        assert "(supervises the controller)" in output and "(serves one client connection at a time)" in output
        assert "writes the Raft log" in output and "reads partially received requests" in output


def test_peer_threads_are_named_after_their_purpose(tmp_path):
    before = set(threading.enumerate())
    with ThreeControllers(tmp_path):
        new_threads = {thread for thread in threading.enumerate() if not isinstance(thread, ProcessThread)} - before
        assert not [thread.name for thread in new_threads if ": " not in thread.name]
        purposes = {purpose for owned in count_threads_by_owner().values() for purpose in owned}
        assert {
            "maintains the raft connection to controller c2",
            "maintains the call connection to controller c3",
            "accepts connections from other controllers",
        } <= purposes


def test_client_port_opens_after_the_peer_monitor_has_failed(tmp_path, monkeypatch):
    tick, failed = ClockSkewMonitor.tick, threading.Event()

    def fail_once(monitor):
        if not failed.is_set():
            failed.set()
            raise ZeroDivisionError
        tick(monitor)

    monkeypatch.setattr(ClockSkewMonitor, "tick", fail_once)
    cluster = ThreeControllers(tmp_path)
    with contextlib.ExitStack() as stack:
        stack.push(cluster)
        first = cluster.controllers["c1"]
        first.start()
        wait_until(failed.is_set)
        assert not first.listener.is_open
        for name in ("c2", "c3"):
            cluster.controllers[name].start()
        wait_until(lambda: first.listener.is_open)
        cluster.client("c1").ping()


@thorough_only
def test_daemons_start_no_unnamed_threads():
    """Check the source, to cover untested paths too.

    The allowed files create threads directly, for example because a library requires it, and name them explicitly.
    """
    allowed = {
        "flurm/util/threads.py",
        "flurm/api/worker_pool.py",
        "flurm/controller/job_submit/chain.py",
        "flurm/upgrade/launcher.py",
    }
    paths = set()
    for package in ("actors", "flurm", "supervisors"):
        for path in (SOURCE / package).rglob("*.py"):
            calls = [node.func for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Call)]
            if any(ast.unparse(callee) in THREAD_CONSTRUCTORS for callee in calls):
                paths.add(str(path.relative_to(SOURCE)))
    short_programs = ("flurm/cli/cluster/doctor/", "flurm/cli/upgrades/", "flurm/node/venvs/build.py")
    short_programs += ("flurm/node/directory_cleanup.py",)
    assert {path for path in paths if not path.startswith(short_programs)} <= allowed

"""Every thread of a controller is in its tree: a process's, or below whoever owns it."""

import ast
import threading
from pathlib import Path

import flurm
from flurm.threads import ProcessThread, by_owner
from tests.application.three import Three
from tests.faults.daemons import Daemons
from tests.thorough import thorough_only

SOURCE = Path(flurm.__file__).parents[1]
BEGIN_THREADS = {"threading.Thread", "threading.Timer", "ThreadPoolExecutor"}


def counted(row):
    """Threads that a row of the tree and all below it account for."""
    return (
        (row["pid"] is not None and not row["dispatched"])
        + sum(row["threads"].values())
        + sum(map(counted, row["children"]))
    )


@thorough_only
def test_the_tree_accounts_for_every_thread_that_the_kernel_knows_of():
    with Daemons() as cluster:
        cluster.await_node()
        cluster.await_end({cluster.client.submit("true")})
        cluster.evaluate("versions()")

        def same():
            known = sum(counted(root) for root in cluster.ask_http("/api/tree"))
            return known == len(list(Path(f"/proc/{cluster.controller.pid}/task").iterdir()))

        names = "[each.name for each in __import__('threading').enumerate()]"
        assert cluster.await_that("the tree has all threads", same, 10), cluster.evaluate(names)
        (root,) = cluster.ask_http("/api/tree")
        core = next(child for child in root["children"] if child["id"] == "flurm_core_sup")
        threads = {child["id"]: child["threads"] for child in core["children"]}
        assert threads["flurm_consensus"] == {"writes the Raft log": 1}
        assert "sends requests to nodes" in threads["flurm_node_manager"]
        assert root["threads"]["waits for a shutdown request"] == 1
        shown = cluster.run("tree").stdout
        assert "writes the Raft log" in shown and "reads partially received requests" in shown


def test_threads_between_controllers_say_what_they_are_for(tmp_path):
    before = set(threading.enumerate())
    with Three(tmp_path):
        others = {each for each in threading.enumerate() if not isinstance(each, ProcessThread)} - before
        assert not [each.name for each in others if ": " not in each.name]
        purposes = {purpose for owned in by_owner().values() for purpose in owned}
        assert {
            "maintains the raft connection to controller c2",
            "maintains the call connection to controller c3",
            "accepts connections from other controllers",
        } <= purposes


@thorough_only
def test_no_daemon_begins_a_thread_without_a_name():
    """Also where no test comes by. One that must, as a library wants its own kind, gives it a name."""
    named = {"flurm/threads.py", "flurm/api/crew.py", "actors/net/job_submit/chain.py"}
    found = set()
    for package in ("actors", "flurm", "supervisors"):
        for path in (SOURCE / package).rglob("*.py"):
            calls = [node.func for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Call)]
            if any(ast.unparse(each) in BEGIN_THREADS for each in calls):
                found.add(str(path.relative_to(SOURCE)))
    assert found <= named

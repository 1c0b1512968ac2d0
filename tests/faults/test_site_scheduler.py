"""A site's own scheduler plugin: installed, replaced and broken while the cluster runs."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from protocol.constants import MessageType
from tests.faults.daemons import Daemons
from tests.thorough import thorough_only

pytestmark = thorough_only

PAGE = (Path(__file__).parents[2] / "docs/administration/scheduling.md").read_text()
POLICY = PAGE[PAGE.index("# site_policy.py") :].partition("```")[0]
"""The manual's example."""


@pytest.fixture
def packages(tmp_path, monkeypatch) -> Path:
    """Where packages may be installed for the controller."""
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    return tmp_path


def install(packages: Path) -> Path:
    """Install a package with the scheduler plugin `shortest`; gives the file of its policy."""
    about = packages / "site_policy-1.dist-info"
    about.mkdir()
    (about / "METADATA").write_text("Metadata-Version: 2.1\nName: site-policy\nVersion: 1\n")
    (about / "entry_points.txt").write_text("[flurm.schedulers]\nshortest = site_policy:ShortestFirst\n")
    policy = packages / "site_policy.py"
    policy.write_text(POLICY)
    return policy


def configure(cluster: Daemons, plugin: str) -> str:
    """Name a plugin in flurm.toml and have the controller read that; gives what it has against it."""
    lines = [line for line in cluster.config.read_text().splitlines() if not line.startswith("scheduler_plugin")]
    cluster.config.write_text("\n".join([lines[0], f'scheduler_plugin = "{plugin}"', *lines[1:], ""]))
    answer = cluster.client.ask(MessageType.REQUEST_RECONFIGURE)
    return getattr(answer, "err_msg", "")


def restarts(rows: list[dict]) -> set[tuple[str, int]]:
    """The processes that have been started anew, by name, with how often."""
    found = {(row["name"], row["restarts"]) for row in rows if row["name"] and row["restarts"]}
    return found.union(*(restarts(row["children"]) for row in rows))


def test_a_plugin_is_reloaded_from_its_file(packages):
    policy = install(packages)
    with Daemons(scheduler_plugin="shortest") as cluster:
        cluster.await_node()
        cluster.await_end({cluster.client.submit("true")})
        policy.write_text(POLICY.replace("tuple(sorted(order, key=minutes.get))", "()"))
        reloaded = cluster.run("reload", "site_policy")
        assert reloaded.returncode == 0, reloaded.stderr
        waits = cluster.client.submit("true")
        deadline_s = time.monotonic() + 1.5
        while time.monotonic() < deadline_s:
            assert cluster.client.jobs()[waits].job_state == 0
        policy.write_text(POLICY)
        assert cluster.run("reload", "site_policy").returncode == 0
        cluster.await_end({waits})


def test_one_that_is_installed_while_the_cluster_runs_plans_after_a_reconfiguration(packages):
    with Daemons() as cluster:
        cluster.await_node()
        policy = install(packages)
        assert configure(cluster, "shortest") == ""
        cluster.await_that("it plans", lambda: cluster.evaluate("scheduler.status()")["plugin"] == "shortest")
        cluster.await_end({cluster.client.submit("true")})
        policy.write_text(POLICY.replace("return super()", "raise ValueError('no plan today') or super()"))
        assert cluster.run("reload", "site_policy").returncode == 0
        tree = cluster.ask_http("/api/tree")
        cluster.await_end({cluster.client.submit("true") for _ in range(5)})
        cluster.await_that("it is told", lambda: "scheduler_failure" in cluster.ask_http("/health"))
        assert "shortest is failing, falling back to flurm_sched_backfill" in cluster.run("status").stdout
        assert {name for name, _ in restarts(cluster.ask_http("/api/tree")) - restarts(tree)} <= {"shortest"}


def test_one_that_never_returns_costs_a_few_seconds_once(packages):
    install(packages).write_text(POLICY.replace("return super()", "return __import__('time').sleep(600) or super()"))
    with Daemons(scheduler_plugin="shortest") as cluster:
        cluster.await_node()
        cluster.await_end({cluster.client.submit("true")})
        cluster.await_end({cluster.client.submit("true")})
        assert "shortest is failing, falling back to flurm_sched_backfill" in cluster.run("status").stdout
        assert cluster.evaluate("scheduler.status()")["failures"] == 1


def test_the_next_plans_where_the_first_declines(packages):
    install(packages).write_text(POLICY.replace("return super()", "return None and super()"))
    with Daemons(scheduler_plugin="shortest, flurm_sched_fairshare") as cluster:
        cluster.await_node()
        cluster.await_end({cluster.client.submit("true")})
        assert cluster.evaluate("scheduler.status()")["failures"] == 0
        assert "flurm_sched_fairshare" in str(cluster.ask_http("/api/trace"))


def test_one_that_is_not_there_is_refused_and_nothing_changes():
    with Daemons() as cluster:
        cluster.await_node()
        assert "nowhere: unknown plugin; expected one of flurm_sched_fifo" in configure(cluster, "nowhere")
        cluster.await_end({cluster.client.submit("true")})
        assert cluster.evaluate("scheduler.status()")["plugin"] == "flurm_sched_backfill"

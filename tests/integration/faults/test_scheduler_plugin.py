"""A site scheduler plugin that is installed, replaced and broken while the cluster runs."""

import time
from pathlib import Path

import pytest

from protocol.constants import MessageType
from tests.support.faults.daemons import Daemons
from tests.thorough import thorough_only

pytestmark = thorough_only

PAGE = (Path(__file__).parents[3] / "docs/administration/scheduling.md").read_text()
POLICY = PAGE[PAGE.index("# site_policy.py") :].partition("```")[0]
"""The example policy from the manual."""


@pytest.fixture
def packages(tmp_path, monkeypatch) -> Path:
    """Return a directory on the controller's PYTHONPATH."""
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    return tmp_path


def install_plugin(packages: Path) -> Path:
    """Install a package with the scheduler plugin `shortest` and return the path of its module."""
    dist_info = packages / "site_policy-1.dist-info"
    dist_info.mkdir()
    (dist_info / "METADATA").write_text("Metadata-Version: 2.1\nName: site-policy\nVersion: 1\n")
    (dist_info / "entry_points.txt").write_text("[flurm.schedulers]\nshortest = site_policy:ShortestFirst\n")
    policy = packages / "site_policy.py"
    policy.write_text(POLICY)
    return policy


def select_plugin(cluster: Daemons, plugin: str) -> str:
    """Set scheduler_plugin in flurm.toml, reconfigure, and return the error message, if any."""
    lines = [line for line in cluster.config.read_text().splitlines() if not line.startswith("scheduler_plugin")]
    cluster.config.write_text("\n".join([lines[0], f'scheduler_plugin = "{plugin}"', *lines[1:], ""]))
    response = cluster.client.request(MessageType.REQUEST_RECONFIGURE)
    return getattr(response, "err_msg", "")


def restarted_processes(rows: list[dict]) -> set[tuple[str, int]]:
    """Return (name, restart count) for each named process that has been restarted."""
    restarted = {(row["name"], row["restarts"]) for row in rows if row["name"] and row["restarts"]}
    return restarted.union(*(restarted_processes(row["children"]) for row in rows))


def test_a_plugin_is_reloaded_from_its_file(packages):
    policy = install_plugin(packages)
    with Daemons(scheduler_plugin="shortest") as cluster:
        cluster.wait_for_node()
        cluster.wait_for_jobs({cluster.client.submit("true")})
        policy.write_text(POLICY.replace("tuple(sorted(order, key=minutes.get))", "()"))
        reloaded = cluster.run("reload", "site_policy")
        assert reloaded.returncode == 0, reloaded.stderr
        pending = cluster.client.submit("true")
        deadline_s = time.monotonic() + 1.5
        while time.monotonic() < deadline_s:
            assert cluster.client.jobs()[pending].job_state == 0
        policy.write_text(POLICY)
        assert cluster.run("reload", "site_policy").returncode == 0
        cluster.wait_for_jobs({pending})


def test_plugin_installed_at_runtime_is_used_after_reconfigure(packages):
    with Daemons() as cluster:
        cluster.wait_for_node()
        policy = install_plugin(packages)
        assert select_plugin(cluster, "shortest") == ""
        cluster.wait_until("it plans", lambda: cluster.evaluate("scheduler.status()")["plugin"] == "shortest")
        cluster.wait_for_jobs({cluster.client.submit("true")})
        policy.write_text(POLICY.replace("return super()", "raise ValueError('no plan today') or super()"))
        assert cluster.run("reload", "site_policy").returncode == 0
        tree = cluster.fetch_json("/api/tree")
        cluster.wait_for_jobs({cluster.client.submit("true") for _ in range(5)})
        cluster.wait_until("the failure is reported", lambda: "scheduler_failure" in cluster.fetch_json("/health"))
        assert "shortest is failing, falling back to flurm_sched_backfill" in cluster.run("status").stdout
        assert {
            name for name, _ in restarted_processes(cluster.fetch_json("/api/tree")) - restarted_processes(tree)
        } <= {"shortest"}


def test_hanging_plugin_times_out_once_then_falls_back(packages):
    install_plugin(packages).write_text(
        POLICY.replace("return super()", "return __import__('time').sleep(600) or super()")
    )
    with Daemons(scheduler_plugin="shortest") as cluster:
        cluster.wait_for_node()
        cluster.wait_for_jobs({cluster.client.submit("true")})
        cluster.wait_for_jobs({cluster.client.submit("true")})
        assert "shortest is failing, falling back to flurm_sched_backfill" in cluster.run("status").stdout
        assert cluster.evaluate("scheduler.status()")["failures"] == 1


def test_next_plugin_plans_when_first_declines(packages):
    install_plugin(packages).write_text(POLICY.replace("return super()", "return None and super()"))
    with Daemons(scheduler_plugin="shortest, flurm_sched_fairshare") as cluster:
        cluster.wait_for_node()
        cluster.wait_for_jobs({cluster.client.submit("true")})
        assert cluster.evaluate("scheduler.status()")["failures"] == 0
        assert "flurm_sched_fairshare" in str(cluster.fetch_json("/api/trace"))


def test_unknown_plugin_is_rejected_on_reconfigure():
    with Daemons() as cluster:
        cluster.wait_for_node()
        assert "nowhere: unknown plugin; expected one of flurm_sched_fifo" in select_plugin(cluster, "nowhere")
        cluster.wait_for_jobs({cluster.client.submit("true")})
        assert cluster.evaluate("scheduler.status()")["plugin"] == "flurm_sched_backfill"

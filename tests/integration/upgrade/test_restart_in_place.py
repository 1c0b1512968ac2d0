"""A controller with an embedded node changes its release, and returns from releases that do not come up."""

from pathlib import Path

import psutil
import pytest

import flurm
from tests.support.faults.daemons import Daemons, is_running
from tests.support.faults.load import SubmitLoad
from tests.support.open_files import list_open_files
from tests.support.upgrade.next_release import CHANGED_RECORD, MOVED_MODULES, make_release
from tests.thorough import thorough_only

pytestmark = [thorough_only, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def cluster():
    with Daemons() as daemons:
        daemons.wait_for_node()
        yield daemons


def upgrade(cluster, *arguments, status=0):
    result = cluster.run("upgrade", *map(str, arguments), timeout_s=400)
    print(output := result.stdout + result.stderr)
    assert result.returncode == status, cluster.tail()
    return output


def versions(cluster):
    return {row["state"]: row["version"] for row in cluster.evaluate("versions()")}


def listening_sockets(pid):
    """Return the inodes of a process's listening sockets, once for each descriptor."""
    tables = {
        name: [line.split() for line in Path("/proc/net", name).read_text().splitlines()] for name in ("tcp", "unix")
    }
    inodes = {row[9] for row in tables["tcp"] if row[3] == "0A"} | {
        row[6] for row in tables["unix"] if row[3] == "00010000"
    }
    targets = (target.rpartition("[")[2][:-1] for target in list_open_files(pid))
    return sorted(inode for inode in targets if inode in inodes)


def run_job(cluster, script="true"):
    job_id = cluster.client.submit(f"({script}) > {cluster.directory}/output")
    assert cluster.wait_for_jobs({job_id})[job_id].exit_code == 0
    return (cluster.directory / "output").read_text()


def test_upgrade_and_rollback_keep_processes_sockets_and_jobs(tmp_path):
    release = make_release(tmp_path, "9.0", CHANGED_RECORD, moved=MOVED_MODULES)
    with Daemons(command_prefix=("sh", "-c", 'ulimit -Sn 1000; exec "$@"', "sh")) as cluster:
        cluster.wait_for_node()
        pids = cluster.controller.pid, cluster.node_pid()
        sockets = [listening_sockets(pid) for pid in pids]
        running = cluster.client.submit(
            f"until test -e {cluster.directory}/gate; do sleep 0.3; done; exit 3", name="long"
        )
        load = SubmitLoad(cluster, clients=2, pause_s=0.5)
        load.start()
        try:
            assert "embedded node: release 9.0 is running (restart in place)" in upgrade(cluster, release)
            assert versions(cluster) == {"runs": "9.0", "before": flurm.__version__}
            assert run_job(cluster, "ulimit -Sn; grep SigBlk /proc/self/status").split() == [
                "1000",
                "SigBlk:",
                "0" * 16,
            ]
            assert "flurm.node.zygote_renamed" in [
                word for each in psutil.Process(pids[1]).children() for word in each.cmdline()
            ]
            assert upgrade(cluster, "--rollback").count("is running again (restart in place)") == 2
            assert versions(cluster) == {"runs": flurm.__version__}
        finally:
            load.stop()
        assert load.failed == []
        load.check()
        assert [listening_sockets(pid) for pid in pids] == sockets
        (cluster.directory / "gate").touch()
        assert cluster.wait_for_jobs({running})[running].exit_code == 3 << 8
        assert cluster.run("stop").returncode == 0
        assert (cluster.controller.wait(), is_running(pids[1])) == (0, False)


def test_hot_upgrade_is_the_first_choice_of_both_daemons(cluster, tmp_path):
    edit = {"actors/flurmd/handler.py": (("if message == SERVE:", "if message in (SERVE,):"),)}
    release = make_release(tmp_path, "9.0", edit)
    assert "method: hot upgrade, because" in upgrade(cluster, "--dry-run", release)
    assert upgrade(cluster, release).count("release 9.0 is running (hot upgrade") == 2
    run_job(cluster)
    cluster.kill_node()
    cluster.wait_until("the node daemon is restarted", cluster.node_pid)
    assert psutil.Process(cluster.node_pid()).environ()["PYTHONPATH"].startswith(str(release))
    restarted = cluster.node_pid()
    upgrade(cluster, "--rollback")
    cluster.wait_until("the node daemon is replaced", lambda: cluster.node_pid() not in (None, restarted))
    assert str(release) not in psutil.Process(cluster.node_pid()).environ().get("PYTHONPATH", "")
    run_job(cluster)


@pytest.mark.parametrize(
    ("path", "old", "new", "options", "message"),
    [
        (
            "flurm/web/app.py",
            "\nfrom flurm",
            "\nimport absent_library\nfrom flurm",
            (),
            "install the release's dependencies",
        ),
        ("flurm/app/application.py", "self._start_serving()", "1 / 0", ("--restart",), "ZeroDivisionError"),
        (
            "actors/health_checker.py",
            "REQUIRED_PROCESSES = (",
            "REQUIRED_PROCESSES = ('absent',",
            ("--timeout=1",),
            "is unhealthy",
        ),
        ("actors/consensus.py", "self._update_apply_lag(state)", "1 / 0", (), "its actors failed"),
    ],
    ids=["missing dependency", "crash at startup", "unhealthy after hot upgrade", "crash loop after hot upgrade"],
)
def test_broken_release_leaves_the_old_one_running(cluster, tmp_path, path, old, new, options, message):
    release, node_pid = make_release(tmp_path, "9.0", {path: ((old, new),)}), cluster.node_pid()
    assert message in upgrade(cluster, *options, release, status=1)
    assert versions(cluster) == {"runs": flurm.__version__}
    assert (cluster.controller.poll(), cluster.node_pid()) == (None, node_pid)
    run_job(cluster)


def test_restart_is_refused_if_neither_release_could_read_the_configuration(cluster, tmp_path):
    release, valid = make_release(tmp_path, "9.0"), cluster.config.read_text()
    cluster.config.write_text(valid.replace("munge.key", "absent.key"))
    try:
        assert "could not start with its current configuration" in upgrade(cluster, "--restart", release, status=1)
    finally:
        cluster.config.write_text(valid)

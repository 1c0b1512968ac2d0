"""Helper processes start under a Python that needs the daemon's LD_LIBRARY_PATH."""

from flurm.node.spank.daemon_side import _HelperProcess
from tests.support.module_python import require_library_path
from tests.support.node.harness import TIMEOUT_S


def test_job_runs_without_inheriting_the_library_path_of_the_daemon(node, tmp_path, monkeypatch):
    require_library_path(tmp_path, monkeypatch)
    node.restart()
    assert node.run(1, "echo [$LD_LIBRARY_PATH]").wait_status == 0
    assert node.output(1) == "[]\n"


def test_spank_helper_starts(tmp_path, monkeypatch):
    require_library_path(tmp_path, monkeypatch)
    helper = _HelperProcess({"plugins": [], "slurm_conf": "", "level": 0, "only_loads": True})
    with helper._process:
        assert helper.wait_for_result("init", TIMEOUT_S)

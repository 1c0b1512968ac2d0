"""Tests of per-job private directories (job_container/tmpfs)."""

import os

import pytest

from flurm.config import Config
from flurm.node import private_dirs
from flurm.node.daemon import job_container
from protocol.constants import MessageType
from protocol.messages.replies import ReturnCode
from tests.support.flurmd.cluster import USER
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, pytest.mark.skipif(os.getuid() != 0, reason="mounting needs root")]


@pytest.fixture
def scratch(site):
    """Start the daemon and return a directory that is private to each job, backed by its sibling `base`."""
    directory = site.directory / "scratch"
    directory.mkdir()
    os.chown(directory, USER.pw_uid, USER.pw_gid)
    (site.directory / "base").mkdir()
    (site.directory / "job_container.conf").write_text(f"BasePath={site.directory}/base\nDirs={directory}\n")
    site.append_conf("JobContainerType=job_container/tmpfs", "PrologFlags=Contain")
    site.start()
    return directory


def test_stdio_files_are_opened_outside_private_mount(site, scratch):
    (scratch / "in").write_text("read\n")
    site.launch(7, f"cat; ls {scratch}", std_in=f"{scratch}/in", std_out=f"{scratch}/logs/out")
    assert site.wait_for_completion(7).job_rc == 0
    assert (scratch / "logs/out").read_text() == "read\n"


@pytest.mark.parametrize("path", ["work/link", "scratch/link", "work/link/../scratch"])
def test_output_through_symlink_is_opened_outside_private_mount(site, scratch, path):
    for directory in (site.work, scratch):
        (directory / "link").symlink_to(scratch)
    site.launch(7, "echo kept", std_out=f"{site.directory}/{path}/out")
    assert site.wait_for_completion(7).job_rc == 0
    assert (scratch / "out").read_text() == "kept\n"


def test_prolog_failure_message_is_written_outside_private_mount(site, scratch):
    site.write_script("prolog", "false")
    site.launch(7, "true", std_out=f"{scratch}/out")
    wait_until(lambda: (scratch / "out").exists() and "prolog failed" in (scratch / "out").read_text())


@pytest.mark.parametrize("missing", ["scratch", "base"])
def test_missing_directory_fails_launch_and_drains_node(site, scratch, missing):
    (site.directory / missing).rmdir()
    assert site.launch(7, "true") != 0
    reason = site.controller.wait_for(MessageType.REQUEST_UPDATE_NODE).record.reason
    assert reason == f"job_container.conf: {site.directory / missing}: No such file or directory"


def test_directories_are_removed_before_job_end_is_acknowledged(site, scratch):
    site.launch(7, f"touch {scratch}/left")
    site.wait_for_completion(7)
    site.stop()
    site.start()
    site.controller.responder = lambda request: (MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=11))
    try:
        site.terminate(7)
        wait_until(lambda: not list((site.directory / "base").iterdir()))
    finally:
        site.controller.responder = None


def test_next_daemon_removes_leftover_directories(site, scratch):
    site.stop()
    spool, base = site.directory / "spool", site.directory / "base"
    private_dirs.ensure_for_job(spool, 7, USER.pw_uid, USER.pw_gid, {str(scratch): str(base)})
    private_dirs.mark_for_removal(spool, 7)
    site.start()
    wait_until(lambda: not [*base.iterdir(), *spool.glob("private*")])


def test_dev_shm_stays_in_memory_with_unnormalized_path(tmp_path):
    (tmp_path / "job_container.conf").write_text("BasePath=/base\nDirs=/dev/shm/,/var//tmp/,\n")
    base_by_dir = job_container.private_dir_bases(
        Config(job_container_type="job_container/tmpfs"), str(tmp_path), "n1", "host"
    )
    assert base_by_dir == {"/dev/shm": "/dev/shm", "/var/tmp": "/base"}

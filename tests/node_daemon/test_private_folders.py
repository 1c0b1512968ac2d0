"""Jobs on a node that gives each of them folders of its own."""

import os

import pytest

from actors.node_daemon import job_container
from flurm.config import Config
from flurm.node import private_dirs
from protocol.constants import MessageType
from protocol.messages.replies import ReturnCode
from tests.application.controllers import until
from tests.node_daemon.conftest import USER
from tests.thorough import thorough_only

pytestmark = [thorough_only, pytest.mark.skipif(os.getuid() != 0, reason="only root mounts")]


@pytest.fixture
def scratch(site):
    """The folder that jobs have for themselves; theirs are kept in `base` beside it."""
    folder = site.place / "scratch"
    folder.mkdir()
    os.chown(folder, USER.pw_uid, USER.pw_gid)
    (site.place / "base").mkdir()
    (site.place / "job_container.conf").write_text(f"BasePath={site.place}/base\nDirs={folder}\n")
    site.sets("JobContainerType=job_container/tmpfs", "PrologFlags=Contain")
    site.start()
    return folder


def test_input_and_output_are_the_files_that_their_user_sees(site, scratch):
    (scratch / "in").write_text("read\n")
    site.launch(7, f"cat; ls {scratch}", std_in=f"{scratch}/in", std_out=f"{scratch}/logs/out")
    assert site.ended(7).job_rc == 0
    assert (scratch / "logs/out").read_text() == "read\n"


@pytest.mark.parametrize("way", ["work/link", "scratch/link", "work/link/../scratch"])
def test_also_by_way_of_a_link(site, scratch, way):
    for folder in (site.work, scratch):
        (folder / "link").symlink_to(scratch)
    site.launch(7, "echo kept", std_out=f"{site.place}/{way}/out")
    assert site.ended(7).job_rc == 0
    assert (scratch / "out").read_text() == "kept\n"


def test_and_so_is_that_which_tells_of_a_failed_prolog(site, scratch):
    site.program("prolog", "false")
    site.launch(7, "true", std_out=f"{scratch}/out")
    until(lambda: (scratch / "out").exists() and "prolog failed" in (scratch / "out").read_text())


@pytest.mark.parametrize("gone", ["scratch", "base"])
def test_a_node_that_lacks_a_folder_takes_no_job_and_names_it(site, scratch, gone):
    (site.place / gone).rmdir()
    assert site.launch(7, "true") != 0
    reason = site.controller.wait_for(MessageType.REQUEST_UPDATE_NODE).record.reason
    assert reason == f"job_container.conf: {site.place / gone}: No such file or directory"


def test_folders_are_removed_before_the_controller_hears_that_the_job_is_over(site, scratch):
    site.launch(7, f"touch {scratch}/left")
    site.ended(7)
    site.stop()
    site.start()
    site.controller.answers = lambda heard: (MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=11))
    try:
        site.terminate(7)
        until(lambda: not list((site.place / "base").iterdir()))
    finally:
        site.controller.answers = None


def test_and_by_the_next_daemon_where_one_did_not_come_to_it(site, scratch):
    site.stop()
    spool, base = site.place / "spool", site.place / "base"
    private_dirs.of_job(spool, 7, USER.pw_uid, USER.pw_gid, {str(scratch): str(base)})
    private_dirs.give_up(spool, 7)
    site.start()
    until(lambda: not [*base.iterdir(), *spool.glob("private*")])


def test_shared_memory_stays_in_memory_however_its_name_is_written(tmp_path):
    (tmp_path / "job_container.conf").write_text("BasePath=/base\nDirs=/dev/shm/,/var//tmp/,\n")
    found = job_container.private_dirs(Config(job_container_type="job_container/tmpfs"), str(tmp_path), "n1", "host")
    assert found == {"/dev/shm": "/dev/shm", "/var/tmp": "/base"}

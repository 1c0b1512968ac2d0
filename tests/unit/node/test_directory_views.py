"""Whether two views show the same directory, and whether a command line names a file in the home directory."""

import errno
import os
import shutil
from types import SimpleNamespace

import pytest

from flurm.controller.directory_checks import look_here
from flurm.node.daemon import work_directory
from flurm.portable.directory_views import View, file_system_type, look, names_file_in, view_of
from flurm.util.user_names import NO_ACCOUNT_ID
from protocol.auth import Identity
from protocol.extensions import LookAtDirectory
from protocol.work_directories import words_of_batch_job


@pytest.fixture
def home(tmp_path):
    (tmp_path / "pkg").mkdir()
    for name in ("train.py", "my data", "out.txt", "hostname", "pkg/main.py"):
        (tmp_path / name).touch()
    return tmp_path


def over_nfs(view):
    return view._replace(kernel="ff", device=99, is_network=True)


def test_link_leads_to_the_same_directory_and_a_copy_does_not(home):
    (home / "link").symlink_to("pkg")
    shutil.copytree(home / "pkg", home / "clone")
    view = over_nfs(view_of(f"{home}/pkg"))
    assert (view.shows(view_of(f"{home}/link")), view.shows(view_of(f"{home}/clone"))) == (True, False)


def test_cloned_disk_of_another_machine_is_another_directory(home):
    assert not view_of(str(home))._replace(kernel="ff").shows(view_of(str(home)))


def test_mount_with_the_same_inode_number_by_chance_is_another_directory(home):
    view = view_of(str(home))
    assert not over_nfs(view_of(f"{home}/pkg"))._replace(inode=view.inode).shows(view)


def test_mounted_directory_is_recognized_after_jobs_have_written_to_it(home):
    before = view_of(str(home))
    (home / "slurm-1.out").touch()
    assert over_nfs(view_of(str(home))).shows(before)


def test_view_survives_its_encoding(home):
    for number in range(20):
        (home / str(number)).touch()
    assert View.parse(view_of(str(home)).encode()) == view_of(str(home))


@pytest.mark.parametrize("name", ["missing", "train.py", "a\0b", "x" * 5000])
def test_only_a_directory_has_a_view(home, name):
    assert view_of(f"{home}/{name}") is None


def test_file_system_type_is_found_by_device():
    mountinfo = b"25 1 0:5 / /dev rw - devtmpfs udev rw\n90 1 0:53 / /a\\040b rw shared:7 - nfs4 one:/home rw\n"
    assert [file_system_type(mountinfo, os.makedev(0, minor)) for minor in (53, 6)] == ["nfs4", ""]


@pytest.mark.parametrize(
    ("line", "is_named"),
    [
        ("exec python train.py", True), ("./train.py", True), ("python -m train", True), ("python -m pkg.main", True),
        ("tool --config=train.py", True), ("cat 'my data'", True), ("sh -c 'python ~/train.py'", True),
        ("wc *.py", True), ("ls pkg", True), ("sort <train.py", True), ("python {home}/train.py", True),
        ("exec hostname", False), ("echo hi > out.txt", False), ("ls . .. /usr", False), ("wc *.c", False),
        ("#SBATCH -o out.txt", False), ("/bin/sh -c true", False),
    ],
)  # fmt: skip
def test_command_line_names_a_file_in_the_home_directory(home, line, is_named):
    words = words_of_batch_job(f"#!/bin/sh\n{line.format(home=home)}\n", [], "/dev/null")
    assert names_file_in(str(home), words) == is_named


def test_only_the_arguments_of_a_script_file_count():
    assert words_of_batch_job("#!/bin/sh\npython train.py\n", ["/h/job.sh", "-v", "data"], None) == ["data"]


def test_path_in_the_home_of_another_host_is_looked_up_in_this_one(home):
    request = {"path": "/nonexistent/alice/pkg", "words": None, "homes": ["/nonexistent/alice"], "home": str(home)}
    assert look(request) == {"view": view_of(f"{home}/pkg").encode(), "is_needed": True}


def test_controller_looks_in_a_process_of_the_user(home):
    assert look_here(LookAtDirectory(str(home)), os.geteuid()).view == view_of(str(home)).encode()


@pytest.mark.parametrize(("daemon_uid", "uid"), [(0, NO_ACCOUNT_ID), (4242, 0)])
def test_daemons_look_for_nobody_whom_they_cannot_become(monkeypatch, daemon_uid, uid):
    monkeypatch.setattr(os, "geteuid", lambda: daemon_uid)
    response = work_directory.serve(LookAtDirectory("/"), SimpleNamespace(identity=Identity(uid, uid)), None).wait()
    assert (response.body.return_code, look_here(LookAtDirectory("/"), uid)) == (errno.EACCES, errno.EPERM)

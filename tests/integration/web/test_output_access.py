"""Reading a job's output never discloses another file."""

import errno
import os
import tempfile
from pathlib import Path

import pytest

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.job_monitor import open_output
from flurm.client.steps.node_client import NodeClient
from protocol.auth import NoneSigner
from protocol.constants import JobState
from protocol.messages import JobInfo
from tests.support.waiting import wait_until
from tests.support.web.harness import WebClient
from tests.support.web.local_users import TIMEOUT_S, cluster_started_by, needs_root, uid

pytestmark = needs_root
OWNER, OPERATOR = "nobody", "daemon"
SECRET = "the private text\n"


@pytest.fixture(scope="module")
def cluster():
    with cluster_started_by("root") as cluster:
        cluster.output("root", "sacctmgr", "-iQ", "add", "user", OPERATOR, "account=root", "adminlevel=operator")
        yield cluster


@pytest.fixture(scope="module")
def owner(cluster):
    return WebClient(cluster.config.http_port, cluster.token(OWNER))


@pytest.fixture(scope="module")
def operator(cluster):
    return WebClient(cluster.config.http_port, cluster.token(OPERATOR))


@pytest.fixture
def shared_dir():
    """Yield a world-writable temporary directory."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o777)
        yield Path(name)


def private_file(path: Path, user: str = OWNER, mode: int = 0o600) -> Path:
    path.parent.mkdir(exist_ok=True)
    path.write_text(SECRET)
    path.chmod(mode)
    os.chown(path, uid(user), -1)
    return path


def symlink(path: Path, target: Path, user: str = OPERATOR) -> None:
    path.symlink_to(target)
    os.lchown(path, uid(user), -1)


def run_job(owner: WebClient, directory: Path, options: str, script: str = "echo hello") -> str:
    """Run a job to its end and return the path of its page."""
    page = owner.post("/submit", {"script": script, "chdir": str(directory), "options": options}).headers["Location"]
    wait_until(lambda: page.rpartition("/")[2] in owner.get("/?state=ended").jobs, TIMEOUT_S)
    return page


@pytest.mark.parametrize("method", ["symlink", "directory symlink", "hard link", "rename"])
def test_operator_cannot_read_a_file_that_replaced_the_output(owner, operator, shared_dir, method):
    page, output = run_job(owner, shared_dir, "-o logs/out"), shared_dir / "logs/out"
    assert operator.get(f"{page}/output").html == "hello\n"
    output.unlink()  # The private file may now reuse the inode number.
    private = private_file(shared_dir / "out")
    match method:
        case "symlink":
            symlink(output, private)
        case "directory symlink":
            output.parent.rmdir()
            symlink(output.parent, shared_dir)
        case "hard link":
            output.hardlink_to(private)
        case "rename":
            private.rename(output)
    owner.get(page)  # The operator must not be served from the owner's cache entry.
    for path in (page, f"{page}/output", f"{page}/output?stream=stderr"):
        assert SECRET.strip() not in operator.get(path).html


def test_operator_sees_only_what_the_job_appended_to_a_private_file(owner, operator, shared_dir):
    symlink(shared_dir / "out", private_file(shared_dir / "private"))
    page = run_job(owner, shared_dir, "-o out --open-mode=append")
    assert operator.get(f"{page}/output").html == "hello\n"
    assert owner.get(f"{page}/output").html == f"{SECRET}hello\n"


def test_operator_sees_the_end_of_long_output_that_was_appended_to_a_private_file(owner, operator, shared_dir):
    private_file(shared_dir / "out").write_text(SECRET * 300_000)
    page = run_job(owner, shared_dir, "-o out --open-mode=append", "seq 400000")
    wait_until(lambda: "399999\n400000</pre>" in operator.get(page).html, TIMEOUT_S)


def test_operator_cannot_read_a_file_that_the_job_failed_to_open(owner, operator, shared_dir):
    private_file(shared_dir / "out", mode=0o400)
    assert operator.get(run_job(owner, shared_dir, "-o out") + "/output").status == 404


@pytest.mark.parametrize("export", ["ALL", "NONE"], ids=["C starter", "Python task"])
def test_operator_reads_both_streams_in_a_private_directory(cluster, operator, shared_dir, export):
    os.chown(shared_dir, uid(OWNER), -1)
    shared_dir.chmod(0o700)
    options = "-D", shared_dir, "-e", "err", f"--export={export}", "--wrap", "echo one; echo two >&2"
    job_id = cluster.output(OWNER, "sbatch", "--parsable", *options)
    wait_until(lambda: job_id in operator.get("/?state=ended").jobs, TIMEOUT_S)
    outputs = [operator.get(f"/jobs/{job_id}/output?stream={stream}").html for stream in ("stdout", "stderr")]
    assert outputs == ["one\n", "two\n"]


def test_output_that_the_job_rewrote_stays_readable(owner, operator, shared_dir):
    page = run_job(owner, shared_dir, "-o out", "echo new > new; chmod 644 new; ln -sf new out")
    assert [client.get(f"{page}/output").html for client in (owner, operator)] == ["new\n"] * 2


def test_flurm_logs_does_not_follow_another_users_symlink(cluster, owner, shared_dir):
    job_id = run_job(owner, shared_dir, "-o out").rpartition("/")[2]
    (shared_dir / "out").unlink()
    symlink(shared_dir / "out", private_file(shared_dir / "private"))
    result = cluster.run(OWNER, "logs", job_id)
    assert (result.returncode, result.stdout, "another user's symbolic link" in result.stderr) == (1, "", True)


@pytest.fixture
def read_locally(monkeypatch, shared_dir):
    """Read the file `out` as the client does when the node runs slurmd, which serves no output."""
    monkeypatch.setattr(NodeClient, "request", lambda *_: RpcError(errno.ENOTDIR))
    job = JobInfo(
        job_state=JobState.COMPLETE, batch_host="n1", work_dir=str(shared_dir), std_out="out", user_id=uid(OWNER),
        group_id=uid(OWNER),
    )  # fmt: skip
    controller = ControllerClient([], NoneSigner(0, 0, "here"))
    return lambda: b"".join(chunk for _, chunk in open_output(controller, print).read_new(job, is_last=True)).decode()


def test_root_reads_local_output_with_the_permissions_of_the_jobs_owner(shared_dir, read_locally):
    symlink(shared_dir / "out", private_file(shared_dir / "private"), OWNER)
    assert read_locally() == SECRET
    private_file(shared_dir / "private", "root", 0o640)
    with pytest.raises(CommandError, match="Permission denied"):
        read_locally()


def test_another_users_job_cannot_make_the_caller_print_the_callers_file(shared_dir, read_locally, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: uid(OPERATOR))
    symlink(shared_dir / "out", private_file(shared_dir / "private", OPERATOR), OWNER)
    with pytest.raises(CommandError, match="does not belong to the job's owner"):
        read_locally()

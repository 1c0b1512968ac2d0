"""A submission's record of its git repository."""

import shlex
from types import SimpleNamespace

import pytest

from flurm.client.batch_submit import build_submission, wrap_command
from flurm.client.sync.origin import read_origin
from flurm.config.records import Config
from flurm.slurm.provenance import GitState, Provenance
from protocol.messages import JobDescription
from tests.support.code_snapshots import git, needs_git, write_tree

LONG_COMMAND = f"flurm sweep --grid s={','.join(map(str, range(3000)))} python train.py {{s}}"

pytestmark = needs_git


@pytest.fixture
def repository(tmp_path):
    write_tree(tmp_path, {"pyproject.toml": "", "src/a.py": ""})
    git(tmp_path, "init", "-b", "topic/it's")
    git(tmp_path, "remote", "add", "origin", "https://alice:secret@example.org/r.git")
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "-m", "first")
    return tmp_path


def record(directory, is_snapshot=True):
    job = JobDescription(submit_line="flurm run x", environment=["A=1", "FLURM_GIT_COMMIT=inherited"])
    read_origin(directory, is_snapshot=is_snapshot).record(job)
    assert "secret" not in repr(job)
    return Provenance.parse(job.submit_line), dict(entry.split("=") for entry in job.environment)


def test_commit_and_branch_are_recorded(repository):
    commit = git(repository, "rev-parse", "HEAD").strip()
    origin = Provenance("flurm run x", GitState(commit, "topic/it's", False))
    assert record(repository / "src") == (origin, {"A": "1", "FLURM_GIT_COMMIT": commit})
    git(repository, "checkout", "--detach")
    assert record(repository)[0].git == GitState(commit, None, False)


@pytest.mark.parametrize(
    ("name", "is_snapshot", "expected"),
    [("src/a.py", False, True), ("new.py", True, True), ("slurm-1.out", False, False)],
)
def test_changes_are_recorded(repository, name, is_snapshot, expected):
    write_tree(repository, {name: "changed"})
    assert record(repository, is_snapshot)[0].git.is_modified is expected


def test_directory_that_no_commit_has_gets_none(repository):
    nothing = Provenance("flurm run x"), {"A": "1"}
    directory = write_tree(repository / "untracked", {"a": ""})
    assert record(directory) == nothing
    git(directory, "init")
    assert record(directory) == nothing


@pytest.mark.parametrize(
    ("tag", "commits", "version"),
    [("v1.2.3", 0, "1.2.3"), ("model-1.2", 2, "1.3.dev2+g"), ("2.0rc1", 1, "2.0rc2.dev1+g"), ("best", 1, "0.1.dev2+g")],
)
def test_version_follows_the_tags(repository, tag, commits, version):
    git(repository, "tag", tag)
    for _ in range(commits):
        git(repository, "commit", "--allow-empty", "-m", "later")
    commit = git(repository, "rev-parse", "HEAD")[:9] if commits else ""
    assert record(repository)[1]["FLURM_GIT_VERSION"] == version + commit


def test_argument_cannot_imitate_a_commit():
    line = shlex.join(["flurm", "run", Provenance("x", GitState("0" * 40, "main", False)).format()])
    assert Provenance.parse(line) == Provenance(line)


@pytest.mark.parametrize(
    ("given", "length"), [([("array", "1-3000")], 507), ([], len(LONG_COMMAND))], ids=["array", "job"]
)
def test_only_an_array_abbreviates_its_long_command(given, length):
    script, controller = wrap_command(["true"], is_shell_line=False), SimpleNamespace(session=None, config=Config())
    recorded = build_submission(script, given, LONG_COMMAND, controller).submit_line
    assert len(recorded) == length
    assert recorded.startswith("flurm sweep --grid s=0,1,") and recorded.endswith(",2999 python train.py {s}")

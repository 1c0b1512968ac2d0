"""`flurm cp` from a job into the directory from which its snapshot was taken."""

import contextlib
import os
import random
import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from flurm.client.cp import fetched_files, job_directories
from flurm.client.cp.fetched_files import FetchedFiles
from flurm.client.cp.local_edits import ACTIONS, EditGuard, Ours, Theirs
from flurm.client.cp.places import ClientNodes
from flurm.client.cp.transfer import Copier
from flurm.trees import live, rows
from flurm.trees.calls import answer
from flurm.trees.messages import DirectoryRequest
from protocol.constants import NO_VAL
from protocol.job_directory import MANIFEST_NAME, OWN_NAMES
from protocol.messages import JobInfo
from tests.support.code_snapshots import LocalSource, read_tree, snapshot_of, write_tree
from tests.thorough import THOROUGH

FILES = {"train.py": b"version 1", "results/loss": b"0.9"}


class Job:
    """A job that was submitted from the current directory, and whose node is this host."""

    def __init__(self, tmp_path, monkeypatch):
        self.local, self.remote, self.record = tmp_path / "code", tmp_path / "job-7-abcdef", tmp_path / "state/db"
        (write_tree(self.local, FILES) / "link").symlink_to("train.py")
        LocalSource(snapshot_of(self.local, {})).unpack(self.remote)
        monkeypatch.chdir(self.local)
        monkeypatch.setattr(ClientNodes, "ask", self._serve)
        monkeypatch.setattr(job_directories, "_nodes_of_runs", lambda *_: [["n1"]])
        monkeypatch.setattr(rows, "PAGE_BYTES", 150)

    def _serve(self, node, request):
        return answer(request.data, DirectoryRequest, partial(live.perform, live.Directory(self.remote, OWN_NAMES)))

    def fetch(self, source=".", destination=".", *, force=False):
        """Return the number of failures."""
        info = JobInfo(job_id=7, array_task_id=NO_VAL, user_id=1, batch_flag=1, work_dir=str(self.remote))
        self.notices = []
        self.copier = Copier(self.notices.append, lambda totals: None)
        with contextlib.closing(FetchedFiles(self.record, self.notices.append)) as fetched:
            directory, guard = (
                job_directories.JobDirectory(info, SimpleNamespace(uid=1), None),
                EditGuard(fetched, is_forced=force),
            )
            directory.download(source, destination, self.copier, guard, is_directory=False)
        return self.copier.totals.failures


@pytest.fixture
def job(tmp_path, monkeypatch):
    return Job(tmp_path, monkeypatch)


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize("source", [".", "*"])
def test_file_that_the_job_has_not_changed_replaces_no_edit(job, source, force):
    write_tree(job.local, {"train.py": "version 2"})
    write_tree(job.remote, {"model": "weights"})
    (job.remote / "train.py").touch()
    assert job.fetch(source, force=force) == 0
    assert read_tree(job.local) == FILES | {"train.py": b"version 2", "model": b"weights"}
    assert Path("link").is_symlink() and job.notices[-1].endswith("has not changed it, so the local train.py stays")
    assert (job.copier.totals.files, job.copier.totals.size) == (1, 7)


def test_link_that_the_job_has_not_changed_replaces_no_file(job):
    (job.local / "link").unlink()
    write_tree(job.local, {"link": "mine"})
    assert job.fetch() == 0 and read_tree(job.local)["link"] == b"mine"


def test_unchanged_file_is_fetched_where_there_is_none(job):
    assert job.fetch(".", "copy") == 0 and read_tree(job.local / "copy") == FILES


def test_named_file_that_is_not_fetched_is_a_failure(job):
    write_tree(job.local, {"used.py": "of another job"})
    assert job.fetch("train.py", "used.py") == 1 and Path("used.py").read_text() == "of another job"
    assert job.fetch("train.py", "used.py", force=True) == 0 and Path("used.py").read_text() == "version 1"


@pytest.mark.parametrize("source", [".", "results", "results/*"])
@pytest.mark.parametrize("name", ["results/loss", "results/new"])
def test_file_that_both_have_changed_is_kept_and_named_unless_forced(job, name, source):
    write_tree(job.local, {name: "0.1"})
    write_tree(job.remote, {name: "0.5" * 200, "results/z": "other"})
    destination = "results" if source == "results/*" else "."
    assert job.fetch(source, destination) == 1
    assert job.notices[0].endswith(
        f"the local {name} differs and may be the only copy, so it stays; --force replaces it"
    )
    assert read_tree(job.local) == FILES | {name: b"0.1", "results/z": b"other"}
    assert job.fetch(source, destination, force=True) == 0 and read_tree(job.local) == read_tree(job.remote)


@pytest.mark.parametrize("name", ["results/loss", "results/new"])
def test_newer_results_replace_an_earlier_fetch(job, name):
    for text in ("0.5", "0.4", "0.9"):
        write_tree(job.remote, {name: text})
        os.utime(job.remote / name, (time.time() + float(text),) * 2)
        assert job.fetch("results") == 0 and Path(name).read_text() == text


def test_edit_of_a_fetched_file_is_kept_even_if_it_is_older_than_the_job(job):
    write_tree(job.remote, {"notes": "theirs"})
    job.fetch()
    os.utime(write_tree(job.local, {"notes": "edited"}) / "notes", (1000, 1000))
    assert job.fetch() == 1 and Path("notes").read_text() == "edited"


@pytest.mark.parametrize("age_s", [0, 7 * 86400])
@pytest.mark.parametrize(("text", "result"), [("", "weights"), ("weights", "weights"), ("mine", "mine")])
def test_file_from_no_snapshot_or_job_is_replaced_only_if_nothing_is_lost(job, text, result, age_s):
    os.utime(write_tree(job.local, {"model": text}) / "model", (time.time() - age_s,) * 2)
    write_tree(job.remote, {"model": "weights"})
    assert (job.fetch(), Path("model").read_text()) == (result != "weights", result)


@pytest.mark.parametrize("seed", range(10 if THOROUGH else 3))
def test_no_fetch_destroys_content_that_only_this_computer_has(job, seed):
    rng, elsewhere = random.Random(seed), {b"", *FILES.values()}
    for step in range(40):
        name, content = rng.choice([*FILES, "model", "results/new"]), rng.choice([b"", b"0.9", b"%03d" % step])
        tree = rng.choice([job.local, job.remote])
        os.utime(write_tree(tree, {name: content}) / name, (rng.uniform(0, time.time()),) * 2)
        elsewhere |= {content} if tree == job.remote else set()
        unique = {path: data for path, data in read_tree(job.local).items() if data not in elsewhere}
        source, destination = rng.choice([(".", "."), ("*", "."), ("results", "."), ("train.py", name)])
        job.fetch(source, destination)
        assert unique.items() <= read_tree(job.local).items()


def test_manual_has_the_table_of_the_code():
    manual = (Path(__file__).parents[3] / "docs/user-guide/results.md").read_text()
    for (theirs, ours), action in ACTIONS.items():
        local = "Any" if theirs is Theirs.UNCHANGED else ours.value
        assert f"| {theirs.value} | {local} | {action.value} |" in manual
    assert len(ACTIONS) == len(Theirs) * len(Ours)


@pytest.mark.parametrize("manifest", [None, "damaged"], ids=["made by 0.3.0", "damaged"])
def test_directory_without_a_manifest_overwrites_only_earlier_fetches(job, manifest):
    (job.remote / MANIFEST_NAME).write_text(manifest) if manifest else (job.remote / MANIFEST_NAME).unlink()
    os.utime(write_tree(job.local, {"train.py": "version 2"}) / "train.py", (1000, 1000))
    for model in (b"1", b"22"):
        write_tree(job.remote, {"model": model})
        assert job.fetch() == 1 and read_tree(job.local) == FILES | {"train.py": b"version 2", "model": model}


def test_unusable_record_of_fetches_is_reported_and_loses_nothing(job):
    write_tree(job.record.parent, {job.record.name: "not a database" * 100})
    write_tree(job.remote, {"model": "1"})
    assert job.fetch() == 0 and job.notices[0].startswith(f"cannot use {job.record}")
    write_tree(job.remote, {"model": "2"})
    assert job.fetch() == 1 and Path("model").read_text() == "1"


def test_record_keeps_only_the_latest_fetches(tmp_path, monkeypatch):
    monkeypatch.setattr(fetched_files, "MAX_FILES", 2)
    monkeypatch.setattr(fetched_files, "MAX_UNSAVED", 1)
    with contextlib.closing(FetchedFiles(tmp_path / "db", pytest.fail)) as fetched:
        for name in "abc":
            fetched.add(name, tmp_path.stat(), "")
        assert [bool(fetched.find(name)[0]) for name in "abc"] == [False, True, True]

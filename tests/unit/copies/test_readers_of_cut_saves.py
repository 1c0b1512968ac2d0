"""Downloads from a job whose last save is cut, or that has absolute links."""

import pytest

from flurm.client.cp.transfer import Copier
from flurm.client.cp.whole_saves import locate
from flurm.client.job_listing import list_located
from flurm.trees.source import Selection
from tests.support.copies import contents, write
from tests.support.directories import SNAPSHOT, Directories


@pytest.fixture(params=["node", "copy"])
def download(request, tmp_path, monkeypatch):
    """Return the function that ends the first run with some files open, and fetches its directory."""

    def fetch(interrupted=()):
        job.kill("n1", list(interrupted))
        job.copy("n1", "n2")
        job.off |= {"n1"} if request.param == "copy" else set()
        selection = Selection.of_file(str(job.path("n1")))
        fetch.located, fetch.selection = locate(job.place("n1"), selection), selection
        Copier(print, lambda totals: None).download(
            fetch.located.source, selection, str(tmp_path / "got"), is_directory=False
        )
        return {path: data for path, data in contents(tmp_path / "got").items() if data and path not in SNAPSHOT}

    (job := Directories(tmp_path, monkeypatch)).run("n1", {"model.pt": b"\0whole", "train.log": b"1\n"})
    job.copy("n1", "n2")
    fetch.root = job.path("n1")
    return fetch


def test_only_the_cut_file_is_replaced_and_is_named(download):
    write(download.root, {"model.pt": b"\0t", "train.log": b"1\ncrash\n"})
    assert download(["model.pt"]) == {"model.pt": b"\0whole", "train.log": b"1\ncrash\n"}
    assert "saving model.pt, so that comes from the copy on n2" in download.located.notice
    assert {entry.path: entry.size for entry in list_located(download.located, download.selection)}["model.pt"] == 6


def test_cut_file_without_an_earlier_version_is_delivered_and_named(download):
    write(download.root, {"new.pt": b"\0t"})
    assert download(["new.pt"])["new.pt"] == b"\0t"
    assert "saving new.pt, which may be incomplete" in download.located.notice


def test_absolute_link_arrives_if_it_stays_inside_the_directory(download):
    (download.root / "run").mkdir()
    (download.root / "run/inside").symlink_to(f"/through/a/link/{download.root.name}/model.pt")
    (download.root / "run/outside").symlink_to("/etc/passwd")
    assert {path: data for path, data in download().items() if "/" in path} == {"run/inside": "../model.pt"}

"""The page of data sets, and a job's inputs on its page."""

import re

from immutables import Map
from msgspec.structs import replace

from flurm.core.commands import UpdateNode
from flurm.core.records.copies import CopyCount, JobDirectory
from flurm.core.records.jobs import CodeSnapshot
from flurm.core.records.storage import DataVersion, JobInput
from flurm.core.records.tables import put_job
from flurm.web.pages import job as job_page
from tests.support.core.shared_lab import SharedLab
from tests.support.core.world import ALICE
from tests.support.web.harness import MARKUP, WebClient, token_of


def test_user_sees_own_and_shared_data_sets_only(web_ui):
    lab, owners = SharedLab(), {"mine": "nobody", "secret": "alice", "common": MARKUP}
    versions = {
        name: DataVersion(name, owner, name, 1, is_shared=name == "common", size=1 << 30, files=2, holders=("n1",))
        for name, owner in owners.items()
    }
    lab.cluster = lab.cluster.with_(data_versions=Map(versions))
    web_ui.show(lab)
    response = WebClient(web_ui.port, token_of(web_ui.env, "nobody")).get("/data")
    assert "mine@1 nobody private 1 GiB 2 files n1 one copy common@1" in response.text
    assert "secret" not in response.html and "<img src=x" not in response.html
    assert "secret@1" in WebClient(web_ui.port, token_of(web_ui.env, "root")).get("/data").text
    assert "@1" not in WebClient(web_ui.port).get("/data").text


def test_inputs_are_shown_as_text_and_only_to_those_who_may_read_the_script(web_ui, monkeypatch):
    monkeypatch.setattr(job_page, "_fetch_script", lambda user, job: (user.uid == 0, None))
    lab = SharedLab()
    job, inputs = lab.job(lab.sbatch(ALICE)), (JobInput("corpus", "alice/corpus@3", "id"), JobInput(MARKUP, "7"))
    spec = job.spec.with_(inputs=inputs, code=CodeSnapshot("0", venv="uv.lock"))
    lab.cluster = put_job(lab.cluster, job.with_(spec=spec))
    web_ui.show(lab)
    root, other = (WebClient(web_ui.port, token_of(web_ui.env, name)).get("/jobs/1") for name in ("root", "nobody"))
    assert "Inputs corpus from data set alice/corpus@3" in root.text and "from job 7" in root.text
    assert "Python environment built from uv.lock" in root.text
    assert "<img src=x" not in root.html and "corpus" not in other.html


def test_first_page_names_a_job_whose_only_copy_is_on_a_node_that_is_down(web_ui):
    lab = SharedLab()
    job = lab.job(lab.sbatch(ALICE, name="train")).with_(directories=(JobDirectory(0, 0, "n1"),))
    lab.cluster = put_job(lab.cluster, job).with_(copy_counts=Map(n1=CopyCount(2, 2, "no room", (1, 77))))
    lab.do(UpdateNode(0, "n1", "down", "power", now_s=lab.now_s))
    web_ui.show(lab)
    assert re.search(
        "2 jobs have .* Only one copy: 1 train ?, 77",
        WebClient(web_ui.port, token_of(web_ui.env, "root")).get("/").text,
    )


def test_first_page_folds_an_array_with_one_copy_and_shows_its_name_as_text(web_ui):
    lab = SharedLab()
    lab.sbatch(ALICE, name="<b>sweep", array_inx="0-2")
    started = tuple(lab.cycle())
    lab.cluster = lab.cluster.with_(copy_counts=Map(n1=CopyCount(3, 3, "no room", started)))
    web_ui.show(lab)
    page = WebClient(web_ui.port, token_of(web_ui.env, "root")).get("/")
    assert '<a href="/arrays/1">1_[0-2] &lt;b&gt;sweep</a>.' in page.html


def test_first_page_does_not_name_a_private_job_with_one_copy(web_ui):
    lab = SharedLab()
    lab.config = replace(lab.config, private_data=("jobs",))
    job = lab.job(lab.sbatch(ALICE, name="train")).with_(directories=(JobDirectory(0, 0, "n1"),))
    lab.cluster = put_job(lab.cluster, job).with_(copy_counts=Map(n1=CopyCount(1, 1, "no room", (1,))))
    web_ui.show(lab)
    assert "Only one copy" in WebClient(web_ui.port, token_of(web_ui.env, "root")).get("/").text
    assert "Only one copy" not in WebClient(web_ui.port).get("/").text

"""Data sets and pipelines after `flurm start`, as root and in an ordinary user's personal cluster."""

import pytest

from tests.support.hosts.network import Network, needs_hosts
from tests.support.hosts.project import Project
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]

PIPELINE = """
    import flurm

    first = flurm.submit("cat weights/model.pt corpus/text > joined", data=["corpus", "weights"])
    second = flurm.submit("cat joined", from_=f"{first}:joined")
    second.wait(check=True)
    print(second.output(), end="")
"""
SCRIPT = """
    #!/bin/sh
    #FLURM --data corpus@1
    #FLURM --data weights
    ls; cat corpus/text
"""


@pytest.mark.parametrize("starter", ["alice", "root"])
def test_data_sets_and_pipelines_work_with_one_copy(starter):
    with Network(has_slurm=False) as network:
        (host := network.add("desk")).check("flurm start", starter)
        project = Project(host, "project")
        for name, text in {"corpus/text": "one", "model.pt": "w", "pipeline.py": PIPELINE, "job.sh": SCRIPT}.items():
            project.write(name, text)
        assert (
            project.check("flurm data put corpus corpus 2>&1") == "Stored corpus@1 (1 file, 4 bytes, private) on desk\n"
        )
        assert project.check("flurm data put corpus corpus").startswith("Nothing has changed since corpus@1")
        project.check("echo two > corpus/text; flurm data put corpus corpus; flurm data put weights model.pt")
        assert project.check("python pipeline.py") == "w\ntwo\n"
        rerun = "echo changed > joined; rm .flurm-snapshot; flurm srun cat joined"
        assert project.check(f"flurm run --no-sync --from 1:joined '{rerun}'") == "changed\n"
        job = project.check("flurm sbatch --parsable job.sh").strip()
        assert project.check(f"flurm wait {job} >&2; flurm logs {job}") == f"corpus\nslurm-{job}.out\nweights\none\n"
        assert "Inputs: --data=alice/corpus@1,alice/weights@1" in project.check(f"flurm show {job}")
        assert project.run("flurm run --data corpus 'cat corpus/text; false'").stdout == "two\n"
        project.check("echo three > corpus/text; flurm data put corpus corpus")
        job = project.check(f"flurm retry --parsable {int(job) + 1}").strip()
        assert project.run(f"flurm wait {job}").exit == 1
        assert project.check(f"flurm logs {job}") == "two\n"
        assert "exists; name a new or empty directory" in project.run("flurm data get corpus").stderr
        assert project.check("flurm data get corpus@1 old >&2; cat old/text") == "one\n"
        project.check("flurm data rm corpus weights; flurm clean --older-than 1s")
        project.check("timeout 60 sh -c 'while find ~ /var -path \"*/data/*/files\" | grep .; do sleep 0.5; done'")

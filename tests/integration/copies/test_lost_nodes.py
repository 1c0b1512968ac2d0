"""The files of jobs whose nodes lose power, in a lab whose hosts share no files."""

import json
import re

import pytest

from tests.support.hosts.laptop import USER, add_laptop, log_in, needs_firewall
from tests.support.hosts.network import TIMEOUT_S, needs_hosts
from tests.support.hosts.project import Project
from tests.support.hosts.three_nodes import STORE
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]
RETRY = "--sync --retries 3 --fence"
RESUME = """
    run=${SLURM_RESTART_COUNT:-0}
    echo "run $run on $(hostname) finds $(cat state 2> /dev/null) in $(ls | grep -v slurm | xargs)"
    echo "step$run" > state; rm -f unwanted
    [ $run = "$1" ] || sleep 600
"""


@pytest.fixture
def project(project):
    project.write("resume.sh", RESUME)
    project.write("unwanted", "x")
    return project


def nodes_of(lab, job):
    return lab.controller.check(f"flurm scontrol show hostnames $(flurm squeue -h -j {job} -o %N)").split()


def heads_of(lab, job):
    paths = (path for node in lab.nodes for path in node.path(STORE).glob(f"job-{job}-*/head"))
    return [json.loads(path.read_text()) for path in paths]


def wait_for_copy(lab, job, after):
    """Wait until the job has printed a text, and then until its directories' copies have all that it has written."""
    lab.wait_for(f"flurm logs {job}", after)

    def is_copied(name):
        written_s = max(
            path.stat().st_ctime for path in lab.node(name).path("/mnt/alice").glob(f"flurm-jobs/job-{job}-*/*")
        )
        heads = (head for head in heads_of(lab, job) if head["pages"])  # The first generation is empty.
        return any(head["labels"]["node"] == name and head["made_s"] > written_s for head in heads)

    names = nodes_of(lab, job)
    wait_until(lambda: all(map(is_copied, names)), TIMEOUT_S / 4)
    wait_until(lambda: lab.controller.check(f"flurm show {job}", "alice").count("JobDirCopy=node") == len(names))


def wait_until_final(lab, job, has_directory=True):
    """Wait until node2 has the last output and files of a job."""
    header = lab.node("node2").path(f"{STORE}/_output/{job}{'-lasting' * has_directory}.node1.stdout.json")
    wait_until(lambda: header.exists() and json.loads(header.read_text())["is_final"], TIMEOUT_S / 4)
    wait_until(
        lambda: not has_directory or any(head["labels"].get("is_final") for head in heads_of(lab, job)), TIMEOUT_S / 4
    )


def job_page(lab, job, user):
    url, token = lab.controller.check("flurm login", user).strip().split("/login#")
    curl = "curl -sS --noproxy '*' --cookie cookies --cookie-jar cookies"
    lab.controller.check(f"{curl} -H 'Origin: {url}' -d token={token} {url}/login", user)
    return wait_until(
        lambda: "Loading" not in (page := lab.controller.check(f"{curl} {url}/jobs/{job}", user)) and page
    )


def finish(lab, job):
    """Wait for a job to succeed, and return the lines that its runs have printed."""
    assert lab.controller.run(f"flurm wait {job}", "alice").exit == 0, lab.controller.run(f"flurm why {job}", "alice")
    return re.findall(r"(?m)^(?:run|rank) .*", lab.controller.check(f"flurm logs {job}", "alice"))


def test_job_resumes_after_each_loss_and_an_old_directory_is_set_aside(lab, project):
    job = project.submit(f"{RETRY} --exclude node3 sh resume.sh 2")
    wait_for_copy(lab, job, "run 0")
    (first,) = nodes_of(lab, job)
    lab.power_off(first)
    wait_for_copy(lab, job, "finds step0")  # Not "run 1", which FLURM's notice about the first run says.
    (second,) = nodes_of(lab, job)
    lab.power_on()
    lab.power_off(second)
    assert finish(lab, job) == [
        f"run 0 on {first} finds  in resume.sh train.py unwanted",
        f"run 1 on {second} finds step0 in resume.sh state train.py",
        f"run 2 on {first} finds step1 in resume.sh state train.py",
    ]
    assert project.check(f"flurm cp {job}:.flurm-earlier . && cat .flurm-earlier/run-1/state") == "step0\n"
    assert f"restored the job's directory on {second} from the copy on" in project.check(f"flurm logs {job}")


@pytest.mark.parametrize("tidy", ["rm .flurm-snapshot", "echo mine > .flurm-snapshot"])
def test_job_that_destroys_its_marker_returns_to_an_old_directory_with_its_newest_files(lab, project, tidy):
    project.write("tidy.sh", tidy + RESUME)
    job = project.submit("--sync --exclude node2,node3 sh tidy.sh 2")
    for found, excluded in (("run 0", "node1,node3"), ("finds step0", "node2,node3")):
        wait_for_copy(lab, job, found)
        project.check(f"flurm pause {job}")
        lab.wait_for(f"flurm why {job}", "lets it run again.")
        project.check(f"flurm scontrol update JobId={job} ExcNodeList={excluded}; flurm continue {job}")
    assert finish(lab, job)[1:] == [
        "run 1 on node2 finds step0 in resume.sh state tidy.sh train.py",
        "run 2 on node1 finds step1 in resume.sh state tidy.sh train.py",
    ]


@pytest.mark.parametrize("is_saving", [False, True])
def test_job_that_returns_to_its_rebooted_node_finds_a_whole_checkpoint(lab, project, is_saving):
    job = project.submit(f"{RETRY} --nodelist node1 sh resume.sh 1")
    wait_for_copy(lab, job, "run 0")
    if is_saving:
        save = "exec 3> state; printf st >&3; sleep 600 < /dev/null > /dev/null 2>&1 &"
        lab.node("node1").check(f"cd flurm-jobs/job-{job}-*; {save}", "alice")
    lab.power_off("node1")
    lab.power_on()
    assert finish(lab, job)[1:] == ["run 1 on node1 finds step0 in resume.sh state train.py"]
    earlier = project.run(f"flurm cp {job}:.flurm-earlier . && cat .flurm-earlier/run-1/state")
    assert earlier.stdout == ("st" if is_saving else "")
    assert "restored the job's directory on node1" in project.check(f"flurm logs {job}")


def test_each_rank_finds_its_own_files_when_the_first_node_is_lost(lab, project):
    project.write("rank.sh", 'echo "rank $SLURM_NODEID finds $(cat state)"; echo $SLURM_NODEID > state; sleep $1')
    project.write("job.sh", "#!/bin/sh\nsrun sh rank.sh $(( ${SLURM_RESTART_COUNT:-0} ? 0 : 600 ))")
    job = project.submit(f"{RETRY} --nodes 2 job.sh")
    lab.wait_for(f"flurm logs {job}", "rank 0")
    wait_for_copy(lab, job, "rank 1")
    lab.power_off(nodes_of(lab, job)[0])
    assert sorted(finish(lab, job)[2:]) == ["rank 0 finds 0", "rank 1 finds 1"]


def test_job_without_a_reachable_copy_waits_until_its_owner_lets_it_start_afresh(lab, project):
    job = project.submit(f"{RETRY} --exclude node2,node3 sh resume.sh 1")
    wait_for_copy(lab, job, "run 0")
    lab.power_off("node2")
    lab.power_off("node1")
    lab.wait_for(f"flurm why {job}", "its copy is on node2, which cannot be reached")
    project.check(f"flurm scontrol update JobId={job} ExcNodeList=node2")
    why = lab.wait_for(f"flurm why {job}", "to start afresh elsewhere")
    assert project.check(f"flurm squeue -h -j {job} -o %T") == "PENDING\n"
    project.check(advice := re.search("`(flurm scontrol update .*?)`", why)[1])
    assert advice.endswith("ExcNodeList=node2,node1")
    assert finish(lab, job) == ["run 1 on node3 finds  in resume.sh train.py unwanted"]
    assert "this run starts from the snapshot on node3" in project.check(f"flurm logs {job}")


def test_running_job_gets_a_new_copy_when_its_holder_is_lost(lab, project):
    job = project.submit(f"{RETRY} --exclude node2,node3 sh resume.sh 1")
    wait_for_copy(lab, job, "run 0")
    lab.power_off("node2")
    lab.wait_for(f"flurm show {job}", "JobDirCopy=node3 Of=node1")
    lab.wait_for(f"flurm show {job}", "StdOutCopy=node3 Of=node1")


def test_holder_without_room_is_passed_over_and_a_job_without_a_copy_is_counted(lab, project):
    for node in lab.nodes[1:]:
        node.check(f"mkdir -p {STORE}; mount -t tmpfs -o size=500M,mode=700 tmpfs {STORE}")
    try:
        job = project.submit("--sync --nodelist node1 sh resume.sh 0")
        wait_until(
            lambda: re.search(rf"only one machine .*no room.*: .*\b{job} \S+$", project.check("flurm status"), re.M),
            TIMEOUT_S / 4,
        )
        assert re.search(rf"(?m)on only one machine .*\b{job} \S+$", lab.controller.run("flurm status").stdout)
        assert "no room" in lab.wait_for(f"flurm show {job}", "JobDirCopy=None Of=node1")
        lab.node("node3").check(f"umount {STORE}")
        lab.wait_for(f"flurm show {job}", "JobDirCopy=node3")
        wait_until(
            lambda: not re.search(rf"only one machine .*\): .*\b{job}\b", project.check("flurm status")), TIMEOUT_S / 4
        )
    finally:
        for node in lab.nodes[1:]:
            node.run(f"umount {STORE}")


def test_copying_continues_after_a_restart_of_the_node_daemon(lab, project):
    job = project.submit(
        "--sync --nodelist node1 'echo ready; until [ -e go ]; do sleep 0.1; done; echo done | tee result'"
    )
    wait_for_copy(lab, job, "ready")
    node = lab.node("node1")
    node.check("pid=$(pgrep -of flurmd); kill $pid; while kill -0 $pid; do sleep 0.1; done")
    node.check(f"cd flurm-jobs/job-{job}-*; touch go; until [ -s result ]; do sleep 0.1; done", "alice")
    node.check("flurmd")
    wait_until_final(lab, job)
    lab.power_off("node1")
    assert project.check(f"flurm cp {job}:result . && cat result && flurm logs {job}") == "done\nready\ndone\n"


@needs_firewall
def test_only_the_owner_gets_output_and_results_on_a_laptop_while_the_node_is_off(lab):
    lab.controller.check("flurm remote enable")
    log_in(laptop := add_laptop(lab.network), lab.controller, "alice")
    project = Project(laptop, "project", USER)
    project.write(
        "job.sh",
        "#!/bin/sh\necho secret; mkdir out; head -c 9000000 /dev/urandom > out/model; cksum out/model > out/sum",
    )
    plain = project.submit("--no-sync --chdir /mnt/alice --nodelist node1 'echo plain; echo error >&2' ")
    job = project.submit("--nodelist node1 job.sh")
    project.check(f"flurm wait {plain} {job}")
    holder = lab.node("node2")
    wait_until_final(lab, job)
    wait_until_final(lab, plain, has_directory=False)
    lab.power_off("node1")

    logs = project.run(f"flurm logs {job}")
    assert (logs.stdout, logs.exit) == ("secret\n", 0)
    assert re.search("the copy on node2, made .* ago after the run had ended", logs.stderr)
    lab.wait_for_nodes(2, "idle")
    assert project.check(f"flurm logs {plain}") == "plain\nerror\n"
    assert re.search(r"\| secret\n  This output is from the copy on node2", project.check(f"flurm why {job}"))
    assert project.check(f"python -c 'import flurm; print(flurm.job({job}).output())'") == "secret\n\n"
    copied = project.run(f"flurm cp {job}:. . && cksum out/model | cmp - out/sum")
    assert copied.exit == 0 and "this is the copy on node2, made" in copied.stderr, copied
    project.check(f"flurm cp '{job}:out/s*' one && cmp one/sum out/sum")
    assert "jobs have files on only one machine" in project.check("flurm status")

    assert re.search(r"(?s)This is the copy on node2, made .*secret", job_page(lab, job, "alice"))
    assert "secret" not in job_page(lab, job, "bob")

    log_in(other := add_laptop(lab.network, "other"), lab.controller, "bob")
    name = holder.check(f"cd {STORE}; echo job-{job}-*").strip()
    program = f"""
from flurm.client import connection
from flurm.client.cp import places
from flurm.client.cp.node_files import NodeFiles
from protocol.extensions import CopiedOutput
import sys
client = connection.client_from_config()
print(places.exchange_with(places.ClientNodes(client), 'node2', '{name}')(b'{{"do": "head"}}'))
request = b'{{"do": "read", "job_id": {job}, "stream": "stdout", "offset": 0}}'
print(NodeFiles(client, 'node2').ask(CopiedOutput('node1', request)))
"""
    direct = f"python - <<'END'\n{program}END"
    assert "secret" in lab.controller.check(direct, "alice")
    for host, user in ((other, USER), (holder, "bob")):
        for command in (
            f"flurm logs {job}",
            f"flurm why {job}",
            f"flurm cp {job}:. got; cat got/*",
            f"grep -r secret {STORE}",
        ):
            assert "secret" not in host.run(command, user).stdout
        assert host.run("flurm clean --json", user).stdout.strip() == "[]"
    assert holder.check(direct, "bob").count("there is no such copy") == 2
    assert holder.run(f"ls {STORE}", "alice").exit


def test_clean_deletes_the_copies_of_finished_jobs_only(lab, project):
    done, plain = (
        project.submit("--sync --nodelist node1 sh resume.sh 0"),
        project.submit("--chdir /mnt/alice --nodelist node1 echo x"),
    )
    running = project.submit("--sync --nodelist node2 sh resume.sh 1")

    def listed(*jobs):
        rows = json.loads(project.run("flurm clean --json").stdout)
        return sorted((row["job"], *row["nodes"], row["is_copy"]) for row in rows if row["job"] in jobs)

    wait_for_copy(lab, running, "run 0")
    assert listed(done) == [(done, "node1", False), (done, "node2", True)]
    assert listed(plain) == [(plain, "node2", True)]
    assert re.search(f"(?m)^{done} .* node2 \\(copy\\) ", project.check("flurm clean"))
    assert project.run(f"flurm clean {done} {plain} {running}").exit == 1
    assert listed(done, plain, running) == [(running, "node2", False), (running, "node3", True)]
    assert lab.node("node2").run(f"ls -d {STORE}/{{job-{done}-*,_output/{{{done}-lasting,{plain}}}.*}}").stdout == ""


def test_results_come_from_the_copies_of_a_node_that_is_off(lab, project):
    project.write("metrics.json", '{"loss": -1}')
    project.write("train.sh", """[ $1 = none ] || echo '{"loss": '$1'}' > metrics.json""")
    job = project.check("flurm sweep --parsable -w node1 --grid x=2,none sh train.sh {x}").strip()
    project.check(f"flurm wait {job}")

    def count_final_copies():
        heads = lab.node("node2").path(STORE).glob(f"job-{job}_*/head")
        return sum(bool(json.loads(path.read_text())["labels"].get("is_final")) for path in heads)

    wait_until(lambda: count_final_copies() == 2, TIMEOUT_S / 4)
    lab.power_off("node1")
    rows = json.loads(project.check(f"flurm results {job} --json"))
    assert [(row["metrics"], row["note"]) for row in rows] == [({"loss": 2}, ""), ({}, "no metrics.json")]

"""`--from --now` of a job that has not ended.

Every node and run of the new job gets the same files: those that the source had at one instant, outside any save.
"""

import pytest

from tests.support.hosts.network import Network, needs_hosts
from tests.support.hosts.project import Project
from tests.support.hosts.three_nodes import STORE, ThreeNodes
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]

TRAINER = """
    import os, random, time

    rng, log = random.Random(117), open("out/log", "a", buffering=1)
    for step in range(1, 10_000):
        os.mkdir(f"out/step-{step}")
        for name in ("out/model", "out/optimizer", f"out/step-{step}/weights"):
            with open(name, "w") as file:
                for _ in range(2):
                    print(step, file=file, flush=True)
                    time.sleep(rng.uniform(0, 0.2))
        os.symlink(f"step-{step}", "out/next")
        os.rename("out/next", "out/latest")
        print("saved", step, flush=True)
        for _ in range(40):
            log.write("loss\\n")
            time.sleep(0.1)
"""
READ = "cat out/model out/optimizer out/latest/weights | xargs echo got"


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        yield ThreeNodes(network)


@pytest.fixture
def project(lab, request):
    yield (project := lab.project(request.node.name[:50]))
    project.check("flurm scancel --me")
    lab.power_on()


def train(project, options=""):
    project.write("out/sent", "")
    project.write("train.py", TRAINER)
    job = project.submit(f"--sync {options} python train.py")
    wait_for_log(project, job, "saved 1")
    return job


def wait_for_log(project, job, text, count=1):
    wait_until(lambda: project.run(f"flurm logs {job}").stdout.count(text) >= count, 120)


def list_steps(output):
    """Return the step of each line of `READ`, whose files must all be whole and from that step."""
    lines = [line.split()[1:] for line in output.splitlines() if line.startswith("got ")]
    assert lines and all(line == line[:1] * 6 for line in lines), output
    return [int(line[0]) for line in lines]


def test_single_machine_gives_an_instant_that_is_not_older_than_the_command():
    with Network(has_slurm=False) as network:
        (host := network.add("desk")).check("flurm start", "alice")
        job = train(project := Project(host, "project"))
        for _ in range(4):
            saved = project.check(f"flurm logs {job}").count("saved")
            assert list_steps(project.check(f"flurm run --no-sync --from {job}:out --now '{READ}'"))[0] >= saved
        project.check(f"flurm data put best {job}:out/latest")
        first, second = project.check("flurm run --no-sync --data best cat best/weights").split()
        assert first == second
        result = project.run(f"flurm run --no-sync --from {job}:nothing --now true")
        assert result.exit == 125 and "nothing: No such file" in result.stdout + result.stderr


def test_nodes_tasks_and_later_runs_get_the_same_instant(lab, project):
    job = train(project, "-w node1")
    project.write("read.sh", READ)
    options = f"--no-sync --from {job}:out --now"
    wide = project.check(f"flurm run --sync --from {job}:out --now -N2 'sh read.sh; sleep 6; srun sh read.sh'")
    assert len(steps := list_steps(wide)) == 3 and len(set(steps)) == 1
    array = project.submit(f"{options} --array 1-2%1 '{READ}; sleep 6'")
    project.check(f"flurm wait {array}")
    assert len({step for task in (1, 2) for step in list_steps(project.check(f"flurm logs {array}_{task}"))}) == 1
    # The first run is lost in its first save, so the second has nothing but the pin.
    reader = project.submit(f"{options} -x node1 --retries 1 'exec 3> eval.pt; {READ}; sleep 600'")
    wait_for_log(project, reader, "got ")
    (first,) = list_steps(project.check(f"flurm logs {reader}"))
    wait_for_log(project, job, f"saved {first + 1}")
    lab.power_off(node := project.check(f"flurm squeue -h -j {reader} -o %N").strip())
    lab.controller.check(f"flurm scontrol update NodeName={node} State=DOWN Reason=off")
    lab.wait_for(f"flurm retry --force {reader}", "no longer waits")
    wait_for_log(project, reader, "got ", 2)
    assert "starts from the snapshot" in (output := project.run(f"flurm logs {reader}").stdout)
    assert list_steps(output) == [first, first]
    lab.controller.check(f"flurm scontrol update NodeName={node} State=RESUME")


def test_job_with_two_nodes_gives_the_files_of_both(project):
    project.write("out/state", "sent")
    project.write(
        "part.sh", "touch out/$SLURM_NODEID; [ $SLURM_NODEID = 0 ] || echo new > out/state; echo up; sleep 600"
    )
    job = project.submit("--sync -N2 srun sh part.sh")
    wait_for_log(project, job, "up\n", 2)
    assert project.check(f"flurm run --no-sync --from {job}:out --now 'ls out; cat out/state'").endswith(
        "0\n1\nstate\nnew\n"
    )


def test_paused_job_whose_node_is_off_gives_its_copy(lab, project):
    job = train(project, "-w node2")
    wait_until(
        lambda: any(
            not node.run(f"grep -q 'generation.: [2-9]' {STORE}/job-{job}-*.0/head").exit for node in lab.nodes
        ),
        90,
    )
    project.check(f"flurm pause {job}")
    lab.wait_for(f"flurm squeue -h -j {job} -o %T", "PENDING")
    lab.power_off("node2")
    result = project.run(f"flurm run --no-sync -w node1 --from {job}:out --now '{READ}'")
    assert list_steps(result.stdout) and "the files of the copy on" in result.stdout + result.stderr

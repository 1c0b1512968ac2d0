"""Files go from job to job, from a laptop, on three machines that share no files."""

import json

import pytest

from tests.support.hosts import laptop_lab, rebooting_lab
from tests.support.hosts.laptop import USER, needs_firewall
from tests.support.hosts.network import needs_hosts
from tests.support.hosts.rebooting_lab import wait_for
from tests.thorough import in_lab, thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(600)]
lab, laptop, project = rebooting_lab.lab, rebooting_lab.laptop, laptop_lab.project

COUNT = "echo $FLURM_FIRST_JOB_ID $WORD >> series; cat series"


def finish(project, command):
    """Submit a job with `flurm COMMAND`, wait for it, and return its ID."""
    verb, _, rest = command.partition(" ")
    job = project.check(f"flurm {verb} --parsable {rest}").strip()
    project.run(f"flurm wait {job}")
    return job


def output_of(project, job):
    return [line for line in project.check(f"flurm logs {job}").splitlines() if not line.startswith("flurm: ")]


def test_series_keeps_files_variables_and_first_id_and_leaves_earlier_jobs_alone(project):
    first = finish(project, f"submit -w gpu1 -o out.log --env WORD=a '{COUNT}; exit 3'")
    second = finish(project, f"continue {first} -w gpu2")
    third = finish(project, f"continue {second} --env WORD=b -- '{COUNT}'")
    assert output_of(project, third) == [f"{first} a", f"{first} a", f"{first} b"]
    assert project.check(f"flurm cp {first}:series got; cat got") == f"{first} a\n"
    assert f"Continues={first} ContinuedBy={third}" in project.check(f"flurm show {second}")
    assert f"`flurm continue {first}` starts with them" in project.run(f"flurm retry {first}").stderr


def test_continuation_returns_to_the_node_that_has_the_files(lab, project):
    lab.first.check("flurm drain 'gpu[1-2]'")
    first = finish(project, "submit hostname")
    lab.first.check("flurm resume 'gpu[1-2]'")
    assert output_of(project, finish(project, f"continue {first}")) == ["gpu3"]


def test_sync_brings_new_code_but_keeps_what_the_job_wrote_and_deleted(project):
    project.check("for name in code edited deleted dropped; do echo old > $name; done; mkdir gone; touch gone/file")
    first = finish(project, "submit 'echo job > edited; rm deleted; touch code; ln -s /etc/hostname link'")
    project.check("for name in code edited deleted added; do echo new > $name; done; rm -r dropped gone")
    show = "'grep . added code edited; readlink link; ls | grep -v slurm- | xargs'"
    assert output_of(project, finish(project, f"continue {first} --sync -- {show}")) == [
        "added:new", "code:new", "edited:job", "/etc/hostname", "added code edited link train.py",
    ]  # fmt: skip


def test_continuation_with_new_code_has_the_metrics_that_the_series_wrote(project):
    project.write("metrics.jsonl", '{"local": 1}\n')
    project.write("log.sh", 'echo "{\\"$1\\": 1}" >> metrics.jsonl')
    first = finish(project, "submit -w gpu1 sh log.sh first")
    project.check("rm metrics.jsonl")
    second = finish(project, f"continue {first} -w gpu2 --sync -- sh log.sh second")
    assert json.loads(project.check(f"flurm results {second} --json"))[0]["metrics"] == {"first": 1, "second": 1}


def test_continuation_keeps_inputs_whose_source_is_gone(project):
    project.check("mkdir ../corpus; echo text > ../corpus/file; flurm data put corpus ../corpus")
    source = finish(project, "submit 'echo 7 > tokens'")
    first = finish(project, f"submit --data corpus:in/text --from {source}:tokens:in/tokens cat in/text/file in/tokens")
    project.check(f"flurm clean {source}")
    assert output_of(project, finish(project, f"continue {first}")) == ["text", "7"]


def test_each_task_of_a_sweep_continues_from_its_own_files(project):
    array = finish(project, "sweep --grid x=a,b 'echo {x} > value'")
    later = finish(project, f"continue {array} -- 'echo $FLURM_FIRST_JOB_ID {{x}} $(cat value)'")
    assert output_of(project, later) == [f"{array}_1 a a", f"{array}_2 b b"]
    assert output_of(project, finish(project, f"submit --from {array}:value:all cat all/1 all/2")) == ["a", "b"]


def test_each_node_gets_the_directory_of_its_rank(project):
    project.write("save.sh", "cat rank; echo $SLURM_NODEID > rank")
    first = finish(project, "submit -N2 -w 'gpu[1-2]' flurm srun sh save.sh")
    second = finish(project, f"continue {first} -w 'gpu[2-3]' -- flurm srun --label sh save.sh")
    assert {"0: 0", "1: 1"} <= {*output_of(project, second)}


def test_job_that_names_a_directory_after_its_id_needs_force(project):
    first = finish(project, "submit 'mkdir -p runs/train-$SLURM_JOB_ID'")
    refusal = project.run(f"flurm continue {first}").stderr
    assert f"made runs/train-{first}" in refusal and "$FLURM_FIRST_JOB_ID" in refusal
    assert json.loads(project.check(f"flurm continue --json {first} --force"))["continues"] == first
    project.check(f"flurm continue {finish(project, "submit 'echo $SLURM_JOB_ID'")}")


@in_lab("docs/user-guide/long-runs.md")
def test_jobs_continue_together_unless_one_would_miss_its_save(project):
    project.write("by_id.sh", "touch model-$SLURM_JOB_ID.pt")
    by_id = finish(project, "submit sh by_id.sh")
    by_path = finish(project, "submit 'echo 1 > last.pt; echo $PWD/last.pt > latest.txt'")
    sound = finish(project, f"submit '{COUNT}; touch last.pt; echo $PWD > cwd.txt; echo $PWD/last.pt > train.log'")
    paused = project.submit("--begin now+1hour true")
    project.check(f"flurm pause {paused}")
    assert f"made model-{by_id}.pt" in project.run(f"flurm continue {sound} {paused} {by_id}").stderr
    assert f"latest.txt of job {by_path} names last.pt" in project.run(f"flurm continue {sound} {by_path}").stderr
    assert "ContinuedBy" not in project.check(f"flurm show {sound}")

    later, same = project.check(f"flurm continue {sound} --parsable {paused}").split()
    project.check(f"flurm cancel {paused}; flurm wait {later}")
    assert (output_of(project, later), same) == ([sound, sound], paused)


def test_task_that_names_a_save_after_its_array_is_refused(project):
    array = finish(project, "submit --array 1-2 'touch ${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID.pt'")
    assert f"job {array}_1 made {array}_1.pt" in project.run(f"flurm continue {array}_1").stderr


def test_index_file_needs_force_or_a_relative_path(project):
    first = finish(project, "submit 'echo 1 > last.pt; echo $PWD/last.pt > latest.txt'")
    project.check(f"flurm continue {first} --force")
    project.check(f"echo last.pt > ../latest.txt; flurm cp ../latest.txt {first}:latest.txt")
    assert output_of(project, finish(project, f"continue {first} -- 'cat $(cat latest.txt)'")) == ["1"]


def test_code_that_no_longer_uses_the_id_is_accepted(project):
    project.write("save.sh", "touch model-$SLURM_JOB_ID.pt")
    first = finish(project, "submit sh save.sh")
    project.write("save.sh", "ls model-$FLURM_FIRST_JOB_ID.pt")
    assert "uses SLURM_JOB_ID" in project.run(f"flurm continue {first}").stderr
    assert output_of(project, finish(project, f"continue {first} --sync")) == [f"model-{first}.pt"]


def test_save_is_found_behind_a_directory_with_many_files(project):
    save = "mkdir data out; (cd data; seq -f f%g.png 3500 | xargs touch); touch out/a.pt; echo $PWD/out/a.pt > out/last"
    first = finish(project, f"submit '{save}'")
    assert "out/last of job" in project.run(f"flurm continue {first}").stderr
    second = finish(project, f"continue {first} --force -- rm out/last")
    assert "too many files in data" in project.run(f"flurm continue {second}").stderr


def test_job_whose_directory_or_marker_is_gone_is_refused_even_with_force(project):
    cleaned, unmarked = finish(project, "submit true"), finish(project, "submit rm .flurm-snapshot")
    array = finish(project, "submit --array 1-6 true")
    project.check(f"flurm clean {cleaned} {array}_6")
    assert f"`flurm rerun {cleaned}`" in project.run(f"flurm continue --force {cleaned}").stderr
    assert f"`flurm rerun {array}_6`" in project.run(f"flurm continue --force {array}").stderr
    assert f"`--from {unmarked}:PATH --now`" in project.run(f"flurm continue --force {unmarked}").stderr


def test_job_whose_data_set_is_gone_needs_another(project):
    project.check("mkdir ../words; echo a > ../words/file; flurm data put words ../words")
    other, first = finish(project, "submit true"), finish(project, "submit --data words cat words/file")
    project.check("echo b > ../words/file; flurm data put words ../words; flurm data rm words@1")
    refusal = project.run(f"flurm continue {other} {first}")
    assert "--data words@VERSION" in refusal.stderr and not refusal.stdout
    assert output_of(project, finish(project, f"continue {first} --data words@2")) == ["b"]


def test_job_that_has_deleted_an_input_needs_its_source_or_a_replacement(project):
    source = finish(project, "submit 'echo 7 > tokens'")
    first = finish(project, f"submit --from {source}:tokens 'cat tokens; rm tokens'")
    assert output_of(project, finish(project, f"continue {first}")) == ["7"]
    project.check(f"flurm clean {source}")
    assert f"`flurm cp PATH {first}:tokens`" in project.run(f"flurm continue {first}").stderr
    project.check(f"echo 8 > ../tokens; flurm cp ../tokens {first}:tokens")
    assert output_of(project, finish(project, f"continue {first}")) == ["8"]


def test_job_that_cannot_be_continued_is_refused_with_advice(lab, project):
    plain, held = finish(project, "submit --no-sync true"), project.submit("--hold true")
    assert f"`flurm rerun {plain}`" in project.run(f"flurm continue {plain}").stderr
    assert "is not paused" in project.run(f"flurm continue {held}").stderr
    assert f"`flurm cancel {held}`" in project.run(f"flurm continue {held} --time 5m").stderr
    assert "only after --" in project.run(f"flurm continue {plain} python train.py").stderr
    ended = finish(project, "submit true")
    for command in (f"continue {ended}", f"ls {ended}", f"data put stolen {ended}:train.py"):
        assert "belongs to another user" in lab.first.run(f"flurm {command}", "bob").stderr


def test_python_pauses_and_continues(project):
    project.write("drive.py", """
        import flurm
        job = flurm.submit("echo saved > state; echo up; sleep 600")
        next(job.follow())
        job.pause()
        assert job.continue_() == job
        job.cancel()
        later = job.continue_(["cat", "state"], time="2m")
        print(later.wait(), later.info().time_limit, later.output().split()[-1])
    """)  # fmt: skip
    assert project.check("python drive.py") == "0 0:02:00 saved\n"


def test_checkpoint_becomes_a_shared_data_set_and_is_listed(lab, project):
    job = finish(
        project, "submit -J saver 'mkdir -p out/best/deep; head -c 9M /dev/zero > out/a; echo 1 > out/best/w; exit 1'"
    )
    listed = json.loads(project.check("flurm ls --json saver:out"))
    assert [(each["name"], each["size"]) for each in listed] == [("a", 9 << 20), ("best", None)]
    assert "train.py" in project.check(f"flurm ls {job}") and "best/" in project.check(f"flurm ls '{job}:out/b*'")
    assert "Stored best@1" in project.check("flurm data put --shared best saver:out/best")
    assert lab.first.check("flurm run --no-sync --data best cat best/w", "bob") == "1\n"


def test_job_is_continued_and_listed_while_its_machine_is_off(lab, project):
    first = finish(project, f"submit -w gpu3 '{COUNT}'")
    indexed = finish(project, "submit -w gpu3 'touch a.pt; echo $PWD/a.pt > latest'")
    for job in (first, indexed):
        wait_for(project.host, f"flurm show {job}", "JobDirCopy=gpu", USER)
    lab.hosts["gpu3"].power_off()
    assert "names a.pt" in project.run(f"flurm continue {indexed}").stderr
    second = finish(project, f"continue {first} -w gpu2")
    assert output_of(project, second) == [first, first]
    assert "series" in project.check(f"flurm ls {first}")

"""How --data and --from become a job's inputs and dependencies."""

import pytest

from flurm.api.options import to_sbatch_options
from flurm.bridge.jobs.fields import spec_to_info
from flurm.bridge.jobs.inputs import with_same_inputs
from flurm.bridge.nodes.run_options import run_options_of
from flurm.core import commands as c
from flurm.core.records.enums import JobState
from flurm.core.records.storage import JobInput
from flurm.core.versions import NEWEST_VERSION
from flurm.sched.diagnostics.pending_reason import explain_pending
from protocol.code_snapshots import SPANK_PREFIX, Manifest, encode_manifest
from protocol.data_sets import RemoveData
from protocol.job_options import format_arguments, parse_arguments
from tests.support.data_sets import DataWorld

SYNC = {"spank_job_env": [f"{SPANK_PREFIX}{'0' * 64}/sub"]}


@pytest.fixture
def world():
    return DataWorld()


def test_options_accumulate_and_survive_formatting():
    values = parse_arguments("--data a,bob/b@2 --from '7:x,y z,8_1:./out//m.pt' --data a --data=c")
    assert [*map(str, values.data), *map(str, values.from_jobs)] == ["a", "bob/b@2", "c", "7:x,y z", "8_1:out/m.pt"]
    assert parse_arguments(format_arguments(values.given())) == values


def test_python_keywords_take_lists():
    options = to_sbatch_options({"data": ["a", "b"], "from_": ["7:x", "8:y"]})
    assert options == [("data", "a,b"), ("from", "7:x,8:y")]


@pytest.mark.parametrize(
    "text",
    ["--data ../x", "--data .x", "--data a@0", "--data a/b/c", "--data 'a b'", "--data a,", "--from 7", "--from 7:",
     "--from 7:.", "--from 7:/etc", "--from 7:a/../..", "--from x:a", "--from '7:*.pt'", "--from 7:.flurm-snapshot",
     "--from 7:a:", "--from 7:a:../b", "--from 7:a:b:c", "--data a:", "--data a:/etc", "--data a:.", "--continues 7"],
)  # fmt: skip
def test_malformed_input_is_refused(text):
    with pytest.raises(ValueError, match="invalid value"):
        parse_arguments(text)


def test_job_keeps_the_version_that_was_current_at_submission(world):
    first = world.put()
    job_id = world.sbatch("#FLURM --data corpus")
    world.put()
    assert world.job(job_id).spec.inputs == (JobInput("corpus", "alice/corpus@1", first),)


@pytest.mark.parametrize(("override", "expected"), [("", "alice/corpus@1"), ("--data corpus@2", "alice/corpus@2")])
def test_job_that_is_submitted_again_keeps_its_version_unless_overridden(world, override, expected):
    world.put()
    pins = list(with_same_inputs(world.job(world.sbatch("#FLURM --data corpus")).spec).spank_environment)
    world.put()
    again = world.sbatch(
        f"#FLURM --data corpus\n#FLURM {override}" if override else "#FLURM --data corpus", spank_job_env=pins
    )
    assert [item.source for item in world.job(again).spec.inputs] == [expected]


@pytest.mark.old_machine_version
@pytest.mark.parametrize("version", [8, NEWEST_VERSION])
@pytest.mark.parametrize("name", ["corpus", "corpus@1", "alice/corpus@1"])
def test_job_is_not_submitted_again_with_other_data_of_the_same_name(world, name, version):
    world.cluster = world.cluster.with_(machine_version=version)
    world.put()
    pins = list(with_same_inputs(world.job(world.sbatch(f"#FLURM --data {name}")).spec).spank_environment)
    world.ask(RemoveData("", "corpus", 0))
    world.put()
    assert "alice/corpus@1, which has been removed" in world.sbatch(f"#FLURM --data {name}", spank_job_env=pins)


def test_job_that_is_submitted_again_keeps_a_shared_version_that_an_own_one_now_hides(world):
    shared = world.put(user="bob", is_shared=True)
    pins = list(with_same_inputs(world.job(world.sbatch("#FLURM --data corpus@1")).spec).spank_environment)
    world.put()
    assert world.job(world.sbatch("#FLURM --data corpus@1", spank_job_env=pins)).spec.inputs[0].data_id == shared


def test_job_without_a_snapshot_gets_an_empty_directory(world):
    world.put()
    job = world.job(world.sbatch("#FLURM --data corpus"))
    assert (job.spec.code.digest, job.script.work_dir) == (encode_manifest(Manifest([], [], []))[0], job.script.job_dir)


def test_own_data_set_hides_shared_ones_and_others_must_be_unambiguous(world):
    world.put(is_shared=True), world.put(user="bob", is_shared=True)
    assert world.job(world.sbatch("#FLURM --data corpus", "bob")).spec.inputs[0].source == "bob/corpus@1"
    assert "write alice/corpus or bob/corpus" in world.sbatch("#FLURM --data corpus", "carol")
    assert world.job(world.sbatch("#FLURM --data alice/corpus", "carol")).spec.inputs[0].source == "alice/corpus@1"


def test_incomplete_upload_does_not_give_way_to_a_shared_data_set(world):
    world.put(user="bob", is_shared=True), world.begin()
    assert "is not complete" in world.sbatch("#FLURM --data corpus")


@pytest.mark.parametrize("name", ["corpus", "alice/corpus", "alice/corpus@1"])
def test_private_data_set_does_not_exist_for_another_user(world, name):
    world.put()
    assert f"there is no data set {name}" in world.sbatch(f"#FLURM --data {name}", "bob")


def test_inputs_must_not_overlap(world):
    world.put()
    assert "both be at corpus" in world.sbatch(f"#FLURM --data corpus --from {world.sbatch('', **SYNC)}:corpus/x")


def test_job_starts_after_its_source_has_succeeded(world):
    source = world.sbatch("", **SYNC)
    job_id = world.sbatch(f"#FLURM --from {source}:a --from {source}:b")
    assert world.schedule() == [source]
    world.end(source)
    assert world.schedule() == [job_id]


def test_job_is_cancelled_if_its_source_fails(world):
    source = world.sbatch("", **SYNC)
    job_id = world.sbatch(f"#FLURM --from {source}:a")
    world.schedule()
    world.end(source, 256)
    assert world.state(job_id) is JobState.CANCELLED
    assert "has not succeeded" in world.sbatch(f"#FLURM --from {source}:a")


def test_purged_source_is_left_to_the_node(world):
    source = world.sbatch("", **SYNC)
    world.schedule()
    world.end(source)
    world.do(c.PurgeJobs(ids=(source,), now_s=world.now_s))
    assert world.job(world.sbatch(f"#FLURM --from {source}:a")).dependencies == ()


def test_source_that_cannot_give_files_is_refused(world):
    plain, array, foreign = world.sbatch(""), world.sbatch("", array_inx="3-4", **SYNC), world.sbatch("", "bob", **SYNC)
    assert "without --sync" in world.sbatch(f"#FLURM --from {plain}:a")
    assert "does not exist" in world.sbatch(f"#FLURM --from {array}_9:a")
    assert "another user" in world.sbatch(f"#FLURM --from {foreign}:a")
    assert "does not exist" in world.sbatch("#FLURM --from 99:a")
    assert "'?'" in world.sbatch(f"#FLURM --from {array}_3:a", dependency=f"afterok:{plain}?afterok:{foreign}")


def ended_job(world, status=0, user="alice", **fields):
    job_id = world.sbatch("", user, **SYNC, **fields)
    for started in world.schedule():
        world.end(started, status)
    return job_id


def test_targets_reach_the_node_and_are_reported(world):
    version, source = world.put(), ended_job(world)
    text = rf"--data=alice/corpus@1:in/text --from='{source}:a\:b:c'"
    job_id = world.sbatch(f"#FLURM {text}")
    world.schedule()
    assert run_options_of(world.job(job_id), world.cluster, world.now_s)["inputs"] == [
        {"path": "in/text", "source": "alice/corpus@1", "data_id": version},
        {"path": "c", "source": str(source), "data_id": "", "source_path": "a:b"},
    ]
    assert spec_to_info(world.job(job_id).spec).system_comment == f"Inputs: {text}"


def test_job_that_is_submitted_again_keeps_two_versions_in_their_places(world):
    world.put(), world.put()
    spec = world.job(world.sbatch(line := "#FLURM --data corpus@1:old --data corpus:new")).spec
    world.put()
    again = world.sbatch(line, spank_job_env=list(with_same_inputs(spec).spank_environment))
    assert [(item.path, item.source[-1]) for item in world.job(again).spec.inputs] == [("old", "1"), ("new", "2")]


def test_job_waits_for_all_tasks_of_an_array(world):
    job_id = world.sbatch(f"#FLURM --from {world.sbatch('', array_inx='1-2', **SYNC)}:a")
    for task in world.schedule():
        assert world.schedule() == []
        world.end(task)
    assert world.schedule() == [job_id]


def test_now_takes_a_job_that_has_failed_or_is_running_but_none_that_is_yet_to_start(world):
    failed = ended_job(world, 256)
    assert "--now takes its files" in world.sbatch(f"#FLURM --from {failed}:a")
    job_id = world.sbatch(f"#FLURM --from {failed}:a --now")
    assert world.schedule() == [job_id]
    assert not world.job(job_id).spec.inputs[0].is_pinned
    later = world.sbatch(f"#FLURM --from {job_id}:a --now")
    assert "has not started" in world.sbatch(f"#FLURM --from {later}:a --now")
    assert world.schedule() == [later]
    assert world.job(later).spec.inputs[0].is_pinned


def test_continuation_starts_when_the_cancelled_job_has_gone(world):
    earlier = world.sbatch("", **SYNC)
    world.schedule()
    world.kill(earlier, world.job(earlier).spec.user_id)
    job_id = world.sbatch(f"#FLURM --continues {earlier},{earlier}", **SYNC)
    assert world.schedule() == []
    world.finish_epilogs(earlier)
    assert world.schedule() == [job_id]


@pytest.mark.parametrize("text", ["--continues {0},{0}", "--from {0}:a --now"])
def test_files_of_another_users_job_are_refused(world, text):
    assert "belongs to another user" in world.sbatch("#FLURM " + text.format(ended_job(world, user="bob")), **SYNC)


def test_inputs_appear_in_the_working_directory(world):
    version = world.put()
    job_id = world.sbatch("#FLURM --data corpus", **SYNC)
    world.schedule()
    options = run_options_of(world.job(job_id), world.cluster, world.now_s)
    assert options["inputs"] == [{"path": "corpus", "source": "alice/corpus@1", "data_id": version}]
    assert options["input_dir"] == options["code"]["directory"] + "/sub"


def test_job_waits_for_a_daemon_that_can_fetch_its_inputs():
    world = DataWorld(nodes=1)
    world.put()
    facts = world.node("n1").facts.with_(daemon_start_s=7)
    world.do(c.RegisterNode(now_s=world.now_s, name="n1", facts=facts))
    job_id, plain = world.sbatch("#FLURM --data corpus"), world.sbatch("", **SYNC)
    assert world.schedule() == [plain]
    assert "the daemon on n1 must be upgraded" in explain_pending(world.cluster, world.job(job_id), {}, world.now_s)
    world.report("n1")
    assert world.schedule() == [job_id]


@pytest.mark.parametrize(
    ("has_ended", "array", "link", "is_refused"),
    [(False, "1", "  # retries=2", True), (True, "1", "  # retries=2", False), (False, None, "  # retries=2", False),
     (False, "1", "", False)],
)  # fmt: skip
def test_only_the_retry_of_tasks_that_shared_an_instant_is_refused(world, has_ended, array, link, is_refused):
    source = ended_job(world, 0) if has_ended else world.sbatch("", **SYNC)
    world.schedule()
    lines = f"#FLURM --from {source}:a --now"
    notes = list(with_same_inputs(world.job(world.sbatch(lines, array_inx=array)).spec).spank_environment)
    reply = world.sbatch(lines, array_inx=array, spank_job_env=notes, submit_line=f"flurm sweep{link}")
    assert "`flurm rerun 2` runs all tasks" in reply if is_refused else reply in world.cluster.jobs

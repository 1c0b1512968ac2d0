"""What jobs may ask for, what users are shown, and what burst_buffer.conf may say."""

from __future__ import annotations

import pytest

from flurm.bridge.buffers import directives, shown
from flurm.bridge.context import Context
from flurm.bridge.jobs import submission
from flurm.config import ConfigError, Machine, load
from flurm.config.burst_buffer import terms_of
from flurm.core.effects import Rejected
from flurm.core.records.buffers import BufferTerms
from flurm.core.records.enums import Refusal
from protocol.messages import JobDescription, JobDescriptionList
from protocol.versions import NEWEST
from tests.buffers.site import MIB, Depot
from tests.core.site import LINES
from tests.core.world import ALICE, BOB, ROOT

SITE = Depot()


def context_of(site: Depot, uid: int = ALICE) -> Context:
    def introduce(contents):
        return ["script", "environment"], {"script": contents[0]}

    return Context(site.cluster, NEWEST, uid, uid, site.now_s, site.config, introduce_blobs=introduce)


def description(script: str = "#!/bin/sh\n", bb: str | None = None, uid: int = ALICE) -> JobDescription:
    return JobDescription(script=script, burst_buffer=bb, user_id=uid, group_id=uid, environment=["A=b"])


@pytest.mark.parametrize(
    ("lines", "text", "mib"),
    [
        ("#BB_LUA", "#BB_LUA", 0),
        ("#SBATCH -n 1\n\n#BB_LUA capacity=1 pool=fast\n#BB_LUA pool=fast capacity=2MB", None, 3),
        ("#BB_LUA capacity=1GiB \\\n#BB_LUA   pool=fast", "#BB_LUA capacity=1GiB pool=fast", 1024),
        ("#BB_LUA\tcapacity=1m\tpool=fast\r", None, 1),
        ("true\n#BB_LUA capacity=1M pool=fast", "", None),
    ],
)
def test_directives_are_among_the_first_comments_of_a_script(lines, text, mib):
    spec = submission.command_of(description(f"#!/bin/sh\n{lines}\ntrue\n"), context_of(SITE)).spec
    assert spec.buffer_bytes == (mib and mib * MIB)
    assert text is None or (spec.burst_buffer or "") == text


def test_the_option_becomes_part_of_the_script():
    command = submission.command_of(description("#!/bin/sh\n#BB_LUA b\n", "#BB_LUA a"), context_of(SITE))
    assert command.blobs["script"] == b"#!/bin/sh\n#BB_LUA a\n#BB_LUA b\n"
    assert command.spec.burst_buffer == "#BB_LUA a\n#BB_LUA b"


@pytest.mark.parametrize(
    ("directive", "told"),
    [
        *((f"capacity={size} pool=fast", "expected a whole number") for size in ("", "0", "1.5G", "-1", "2nodes", "٣")),
        ("capacity=1G", "needs pool="),
        ("capacity=1G pool=slow", "unknown burst buffer pool slow"),
        ("capacity=1 pool=fast\n#BB_LUA capacity=1 pool=other", "only one burst buffer pool"),
        ("x" * 9000, "8192 characters"),
    ],
    ids=lambda text: text[:30],
)
def test_what_makes_no_sense_is_refused_with_the_cause(directive, told):
    assert told in submission.command_of(description(bb=f"#BB_LUA {directive}"), context_of(SITE)).text


@pytest.mark.parametrize(("terms", "who"), [({}, [ALICE, BOB]), ({"allowed_users": ("1002", "root")}, [BOB]),
                                            ({"denied_users": ("1002",)}, [ALICE])])  # fmt: skip
def test_who_may_have_a_buffer(terms, who):
    site = Depot(**terms)
    for uid in (ROOT, ALICE, BOB):
        command = submission.command_of(description(bb="#BB_LUA", uid=uid), context_of(site, uid))
        assert getattr(command, "code", None) is (None if uid in who else Refusal.BURST_BUFFER_PERMISSION)
        assert not isinstance(submission.command_of(description(uid=uid), context_of(site, uid)), Rejected)


def test_a_heterogeneous_job_has_the_buffer_of_its_first_part():
    site, script = Depot(), "#!/bin/sh\n#BB_LUA capacity=1M pool=fast\n"
    parts = JobDescriptionList([description(script), description(script, "#BB_LUA more")])
    assert "only the first component" in submission.submit_het_job(parts, context_of(site)).text
    parts.job_req_list[1].burst_buffer = None
    job = site.do(submission.submit_het_job(parts, context_of(site)).command).job_id
    assert site.schedule() == [] and list(site.cluster.buffers) == [job]
    site.until(job)
    assert site.schedule() == [job, job + 1]


def test_a_name_cannot_smuggle_a_directive_in():
    site = Depot()
    job = site.job(site.submit(name="a\n#BB_LUA b", burst_buffer="#BB_LUA %x %j%% \\\\%j", work_dir="/w"))
    assert directives.filled_in(job) == "#!/bin/sh\n#BB_LUA a #BB_LUA b 1% \\\\%j\n"


@pytest.mark.parametrize(
    ("lines", "terms", "seen"), [((), {}, 2), ((), {"is_private": True}, 1), (("PrivateData=jobs",), {}, 1)]
)
def test_whose_buffers_a_user_sees(lines, terms, seen):
    site = Depot(*lines, **terms)
    site.ask(), site.ask(user=BOB)
    for uid, count in ((BOB, seen), (ROOT, 2)):
        (plugin,) = shown.info(None, context_of(site, uid))[1].bb_array
        assert (len(plugin.buffers), len(plugin.use), plugin.use[-1].user_id__2) == (count, count, BOB)


def loaded(tmp_path, text: str, kind: str = "burst_buffer/lua"):
    (tmp_path / "slurm.conf").write_text(f"{LINES}BurstBufferType={kind}\n")
    (tmp_path / "burst_buffer.conf").write_text(text)
    return load(None, machine=Machine(hostname="ctl"), overrides={"slurm_conf": str(tmp_path / "slurm.conf")})


def test_every_key_of_burst_buffer_conf(tmp_path):
    text = (
        "directive=BB # ours\nDenyUsers=bob:7,eve\nFlags=teardownfailure,DisablePersistent\nPrivateData=true\n"
        "PollInterval=1\nStageInTimeout=2\nStageOutTimeout=INFINITE\nValidateTimeout=4\nOtherTimeout=0\nDefaultPool=x"
    )
    assert terms_of(loaded(tmp_path, text)) == BufferTerms(
        "BB", (), ("bob", "7", "eve"), True, True, 1, 2, 24 * 86_400, 4, 0
    )


@pytest.mark.parametrize("text", ["AllowUsers=a\nDenyUsers=b", "Flags=Teardown", "OtherTimeout=soon", "Pool=x"])
def test_a_burst_buffer_conf_that_makes_no_sense_is_refused(tmp_path, text):
    with pytest.raises(ConfigError, match=r"burst_buffer\.conf"):
        loaded(tmp_path, text)


def test_datawarp_is_said_not_to_be_acted_on(tmp_path):
    config = loaded(tmp_path, "", "burst_buffer/datawarp")
    assert terms_of(config) is None and any("datawarp is ignored" in each for each in config.warnings)

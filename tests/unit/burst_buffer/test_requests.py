"""Burst buffer directives, access control, visibility and burst_buffer.conf parsing."""

import pytest

from flurm.bridge.burst_buffer import directives, info
from flurm.bridge.context import Context
from flurm.bridge.jobs import submission
from flurm.config import ConfigError, Machine, load
from flurm.config.burst_buffer import burst_buffer_settings
from flurm.core.effects import Rejected
from flurm.core.records.burst_buffer import BurstBufferSettings
from flurm.core.records.enums import Refusal
from protocol.messages import JobDescription, JobDescriptionList
from protocol.versions import NEWEST
from tests.support.burst_buffer.virtual_cluster import MIB, BurstBufferSite
from tests.support.core.configured_site import BASE_CONF
from tests.support.core.world import ALICE, BOB, ROOT

SITE = BurstBufferSite()


def make_context(site: BurstBufferSite, uid: int = ALICE) -> Context:
    def store_blobs(contents):
        return ["script", "environment"], {"script": contents[0]}

    return Context(site.cluster, NEWEST, uid, uid, site.now_s, site.config, prepare_blobs=store_blobs)


def make_job_description(script: str = "#!/bin/sh\n", bb: str | None = None, uid: int = ALICE) -> JobDescription:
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
def test_directives_are_read_from_leading_comments(lines, text, mib):
    spec = submission.build_batch_submit(make_job_description(f"#!/bin/sh\n{lines}\ntrue\n"), make_context(SITE)).spec
    assert spec.buffer_bytes == (mib and mib * MIB)
    assert text is None or (spec.burst_buffer or "") == text


def test_bb_option_is_inserted_into_script():
    command = submission.build_batch_submit(
        make_job_description("#!/bin/sh\n#BB_LUA b\n", "#BB_LUA a"), make_context(SITE)
    )
    assert command.blobs["script"] == b"#!/bin/sh\n#BB_LUA a\n#BB_LUA b\n"
    assert command.spec.burst_buffer == "#BB_LUA a\n#BB_LUA b"


@pytest.mark.parametrize(
    ("directive", "message"),
    [
        *((f"capacity={size} pool=fast", "expected a whole number") for size in ("", "0", "1.5G", "-1", "2nodes", "٣")),
        ("capacity=1G", "needs pool="),
        ("capacity=1G pool=slow", "unknown burst buffer pool slow"),
        ("capacity=1 pool=fast\n#BB_LUA capacity=1 pool=other", "only one burst buffer pool"),
        ("x" * 9000, "8192 characters"),
    ],
    ids=lambda text: text[:30],
)
def test_invalid_directive_is_rejected_with_cause(directive, message):
    assert (
        message
        in submission.build_batch_submit(make_job_description(bb=f"#BB_LUA {directive}"), make_context(SITE)).text
    )


@pytest.mark.parametrize(("settings", "allowed"), [({}, [ALICE, BOB]), ({"allowed_users": ("1002", "root")}, [BOB]),
                                            ({"denied_users": ("1002",)}, [ALICE])])  # fmt: skip
def test_allow_users_and_deny_users_restrict_buffers(settings, allowed):
    site = BurstBufferSite(**settings)
    for uid in (ROOT, ALICE, BOB):
        command = submission.build_batch_submit(make_job_description(bb="#BB_LUA", uid=uid), make_context(site, uid))
        assert getattr(command, "code", None) is (None if uid in allowed else Refusal.BURST_BUFFER_PERMISSION)
        assert not isinstance(
            submission.build_batch_submit(make_job_description(uid=uid), make_context(site, uid)), Rejected
        )


def test_only_first_hetjob_component_may_have_buffer():
    site, script = BurstBufferSite(), "#!/bin/sh\n#BB_LUA capacity=1M pool=fast\n"
    components = JobDescriptionList([make_job_description(script), make_job_description(script, "#BB_LUA more")])
    assert "only the first component" in submission.submit_het_job(components, make_context(site)).text
    components.job_req_list[1].burst_buffer = None
    job = site.do(submission.submit_het_job(components, make_context(site)).command).job_id
    assert site.schedule() == [] and list(site.cluster.buffers) == [job]
    site.finish_calls_until(job)
    assert site.schedule() == [job, job + 1]


def test_job_name_cannot_inject_directive():
    site = BurstBufferSite()
    job = site.job(site.submit(name="a\n#BB_LUA b", burst_buffer="#BB_LUA %x %j%% \\\\%j", work_dir="/w"))
    assert directives.expand_directives(job) == "#!/bin/sh\n#BB_LUA a #BB_LUA b 1% \\\\%j\n"


@pytest.mark.parametrize(
    ("lines", "settings", "visible"), [((), {}, 2), ((), {"is_private": True}, 1), (("PrivateData=jobs",), {}, 1)]
)
def test_private_data_hides_buffers_of_other_users(lines, settings, visible):
    site = BurstBufferSite(*lines, **settings)
    site.submit_with_buffer(), site.submit_with_buffer(user=BOB)
    for uid, count in ((BOB, visible), (ROOT, 2)):
        (plugin,) = info.burst_buffer_info(None, make_context(site, uid))[1].bb_array
        assert (len(plugin.buffers), len(plugin.use), plugin.use[-1].user_id__2) == (count, count, BOB)


def load_buffer_conf(tmp_path, text: str, kind: str = "burst_buffer/lua"):
    (tmp_path / "slurm.conf").write_text(f"{BASE_CONF}BurstBufferType={kind}\n")
    (tmp_path / "burst_buffer.conf").write_text(text)
    return load(None, machine=Machine(hostname="ctl"), overrides={"slurm_conf": str(tmp_path / "slurm.conf")})


def test_every_key_of_burst_buffer_conf(tmp_path):
    text = (
        "directive=BB # ours\nDenyUsers=bob:7,eve\nFlags=teardownfailure,DisablePersistent\nPrivateData=true\n"
        "PollInterval=1\nStageInTimeout=2\nStageOutTimeout=INFINITE\nValidateTimeout=4\nOtherTimeout=0\nDefaultPool=x"
    )
    assert burst_buffer_settings(load_buffer_conf(tmp_path, text)) == BurstBufferSettings(
        "BB", (), ("bob", "7", "eve"), True, True, 1, 2, 24 * 86_400, 4, 0
    )


@pytest.mark.parametrize("text", ["AllowUsers=a\nDenyUsers=b", "Flags=Teardown", "OtherTimeout=soon", "Pool=x"])
def test_invalid_burst_buffer_conf_is_rejected(tmp_path, text):
    with pytest.raises(ConfigError, match=r"burst_buffer\.conf"):
        load_buffer_conf(tmp_path, text)


def test_datawarp_is_ignored_with_warning(tmp_path):
    config = load_buffer_conf(tmp_path, "", "burst_buffer/datawarp")
    assert burst_buffer_settings(config) is None and any(
        "datawarp is ignored" in warning for warning in config.warnings
    )

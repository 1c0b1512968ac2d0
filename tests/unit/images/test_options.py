"""The container options, from each client to the job's record."""

import pwd
from types import SimpleNamespace

import pytest
from starlette.datastructures import ImmutableMultiDict

from flurm.api.options import to_sbatch_options
from flurm.client import batch_submit
from flurm.client.sbatch import options as sbatch_options
from flurm.client.sbatch.request import Script
from flurm.config.records import Config
from flurm.core.nodes.health.failures import IMAGE_START_FAILED
from flurm.web.pages.submit import job_from_form
from protocol.container_images import START_FAILED, Mount, full_reference, split_mounts
from protocol.job_options import BY_ARGUMENT, IMAGE_OPTIONS, parse_arguments, requested_options

DIGEST = "sha256:" + "a" * 64


@pytest.mark.parametrize(
    ("image", "reference"),
    [
        ("ubuntu", "docker.io/library/ubuntu:latest"),
        ("ubuntu:24.04", "docker.io/library/ubuntu:24.04"),
        ("docker://pytorch/pytorch:2.4.0-cuda12.1", "docker.io/pytorch/pytorch:2.4.0-cuda12.1"),
        ("nvcr.io#nvidia/pytorch:24.10-py3", "nvcr.io/nvidia/pytorch:24.10-py3"),
        ("nvcr.io/nvidia/pytorch:24.10-py3", "nvcr.io/nvidia/pytorch:24.10-py3"),
        ("localhost:5000/lab", "localhost:5000/lab:latest"),
        (f"ghcr.io/a/b@{DIGEST}", f"ghcr.io/a/b@{DIGEST}"),
        (f"localhost:5000/lab:1.0@{DIGEST}", f"localhost:5000/lab@{DIGEST}"),
        (f"ubuntu:24.04@{DIGEST}", f"docker.io/library/ubuntu@{DIGEST}"),
    ],
)
def test_image_name_is_completed_as_in_docker(image, reference):
    assert full_reference(image) == reference


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("--container-image=nvcr.io", "a registry without an image"),
        ("--container-image=me@nvcr.io#a/b", "omit USER@"),
        ("--container-image=Ubuntu", "lower case"),
        ("--container-image=--privileged", "lower case"),
        ("--container-image=", "printable"),
        ("--container-mounts=data:data", "absolute TARGET"),
        ("--container-mounts=/data:/", "other than /"),
        ("--container-mounts=/a:/b:U", "the flags of a mount"),
        ("--container-workdir=work", "absolute path"),
        ("--container-env=A=1", "without values"),
        ("--container-name=../x", "letters, digits"),
    ],
)
def test_invalid_value_is_refused(text, message):
    with pytest.raises(ValueError, match=message):
        parse_arguments(text)


def test_mounts_have_the_forms_of_pyxis():
    assert split_mounts("/a, /b:/c:ro+rprivate,") == [Mount("/a", "/a"), Mount("/b", "/c", is_read_only=True)]


def test_command_line_overrides_the_script_and_mounts_accumulate():
    script = "#!/bin/sh\n#SBATCH --container-mounts /a\n#FLURM --container-image r.io#old --container-mounts /b\n"
    given = to_sbatch_options({"container_image": "new", "container_mounts": ["/c"], "container_mount_home": False})
    job = batch_submit.build_submission(
        Script(script, "job", []), given, "", SimpleNamespace(session=None, config=Config())
    )
    assert requested_options(job.script, job.spank_job_env).given() == {
        "container_image": "new",
        "container_mounts": "/b,/a,/c",
        "container_mount_home": False,
    }


def test_web_form_has_the_options():
    form = ImmutableMultiDict({"script": "true", "container-image": "ubuntu", "container-mount-home": "yes"})
    job = job_from_form(form, SimpleNamespace(uid=pwd.getpwall()[0].pw_uid, gid=1), 0)
    assert requested_options(None, job.spank_job_env).given() == {
        "container_image": "ubuntu",
        "container_mount_home": True,
    }


def test_sbatch_and_srun_have_all_declared_options():
    declared = {name: bool(option.metavar) for name, option in BY_ARGUMENT.items() if option in IMAGE_OPTIONS}
    assert {f"--{option.longs[0]}": bool(option.argument.value) for option in sbatch_options.IMAGE_OPTIONS} == declared


def test_core_knows_the_exit_code_of_a_failed_start():
    assert IMAGE_START_FAILED == START_FAILED

"""The launch plan that a node derives from a step's container options and devices."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from flurm.node.images import apptainer, cdi, detection
from flurm.node.images.entry import ContainerError
from flurm.node.launch.image_plan import add_image
from flurm.slurm.gres_device import GresDevice
from flurm.slurm.launch.spec import GresAccess, LaunchSpec

GPUS = (
    (1, GresDevice(files=("/dev/nvidia3",), vendor_uuid="GPU-listed")),
    (2, GresDevice(files=("/dev/nvidia0",), vendor_uuid="GPU-unlisted", runtime_index=5)),
)
SPEC = LaunchSpec(job_id=1, uid=1, gid=1, script=b"", run={"image": "--container-image=job --container-name=kept"})


def plan_of(spec, runtime, monkeypatch):
    monkeypatch.setattr(detection, "find_runtime", lambda settings: runtime)
    monkeypatch.setattr(detection, "read_cdi_specs", lambda: {"/etc/cdi/nvidia.yaml": "name: GPU-listed"})
    add_image(plan := {}, spec, detection.RuntimeSettings())
    return plan


def test_step_with_its_own_image_does_not_use_the_jobs_named_container(monkeypatch):
    spec = replace(SPEC, container="#FLURM --container-image=step")
    assert plan_of(spec, detection.Runtime("podman"), monkeypatch)["image"]["options"] == {"container_image": "step"}


def test_gpu_is_named_by_uuid_or_else_in_the_drivers_order(monkeypatch):
    section = plan_of(replace(SPEC, gres_access=GresAccess(devices=GPUS)), detection.Runtime("podman"), monkeypatch)
    assert section["image"]["nvidia_gpus"] == ["nvidia.com/gpu=GPU-listed", "nvidia.com/gpu=5"]


def test_missing_cdi_specification_fails_only_steps_with_gpus(monkeypatch):
    runtime = detection.Runtime("podman", gpu_problem=detection.Problem("no CDI", "generate it"))
    assert "fault" not in plan_of(SPEC, runtime, monkeypatch)["image"]
    with_gpus = replace(SPEC, gres_access=GresAccess(devices=GPUS))
    assert plan_of(with_gpus, runtime, monkeypatch)["image"] == {"fault": "no CDI; generate it"}


@pytest.mark.parametrize("gpus", [GPUS, ()])
def test_apptainer_gets_nv_only_for_a_step_with_gpus(gpus, tmp_path, monkeypatch):
    (program := tmp_path / "apptainer").write_text('#!/bin/sh\necho "$@" >&2\nexit 1\n')
    program.chmod(0o700)
    plan = plan_of(
        replace(SPEC, gres_access=GresAccess(devices=gpus)), detection.Runtime("apptainer", program), monkeypatch
    )
    plan |= {"scratch": str(tmp_path), "home": "/", "user": "alice"}
    driver = apptainer.Apptainer(plan, SimpleNamespace(steps=tmp_path.parent, roots=Path("/roots")), {}, print)
    with pytest.raises(ContainerError) as error:
        driver.start({"id": "1"}, [], is_named=False)
    assert ("--nv" in str(error.value).split()) == bool(gpus)


def test_newer_cdi_specification_keeps_only_what_older_podman_knows():
    edits = {"deviceNodes": [{"path": "/dev/nvidia0"}], "hooks": [{"hookName": "createContainer", "path": "/hook"}]}
    shared = {"env": ["A=b"], "mounts": [{"hostPath": "/lib/libcuda.so", "containerPath": "/lib/libcuda.so"}]}
    device = {"name": "0", "containerEdits": edits}
    old = {"cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": [device], "containerEdits": shared}
    new = old | {
        "cdiVersion": "1.1.0",
        "annotations": {"a": "b"},
        "devices": [device | {"annotations": {"a": "b"}, "containerEdits": edits | {"additionalGids": [44]}}],
        "containerEdits": shared | {"netDevices": []},
    }
    copies = cdi.compatible_copies({"new": json.dumps(new), "old": json.dumps(old)})
    assert {path: json.loads(text) for path, text in copies.items()} == {"new": old}


@pytest.mark.parametrize("text", ["", "{", "[]", "cdiVersion: 0.7.0", "{cdiVersion: 0.7.0, devices: [1]}"])
def test_broken_cdi_specification_is_left_to_podman(text):
    assert cdi.compatible_copies({"broken": text}) == {}

"""The "image" section of a step's plan: the container options of the job and the step, and the node's runtime."""

import re
from pathlib import Path

from msgspec.structs import replace

from flurm.node import scratch
from flurm.node.images import cdi, detection
from flurm.node.images.detection import RuntimeSettings
from flurm.node.launch.plan_types import CommonPlan, ImageSection
from flurm.node.launch.srun_spec import SrunSpec
from flurm.slurm.gres_device import GresDevice
from flurm.slurm.launch.spec import EXTERN_STEP, LaunchSpec
from protocol.container_images import NO_IMAGE
from protocol.job_options import DIRECTIVE, IMAGE_OPTIONS, JobOptions, parse_arguments
from protocol.spank import option_env_name


def is_bundle(container: str) -> bool:
    """Return whether the container of a launch request is an OCI bundle.

    srun sends its image options in the same field, so that a node without support for them fails the step.
    """
    return bool(container) and not container.startswith(f"{DIRECTIVE} ")


def add_image(plan: CommonPlan, spec: LaunchSpec | SrunSpec, settings: RuntimeSettings) -> None:
    """Make a step run in its image, if it has one. A step that cannot gets a `fault`, with which its tasks fail."""
    if not (spec.container or spec.run.get("image")) or spec.key.step_id == EXTERN_STEP:
        return
    try:
        options = _effective_options(spec)
    except ValueError as error:
        plan["image"] = {"fault": str(error)}
        return
    if options.container_image == NO_IMAGE:
        return
    runtime = detection.find_runtime(settings)
    problems = [*runtime.problems, *filter(None, [runtime.gpu_problem] if spec.gres_access.devices else [])]
    if problems:
        plan["image"] = {"fault": f"{problems[0].text}; {problems[0].advice}"}
    elif runtime.kind == detection.PYXIS:
        plan["spank"] = {**spec.spank, "options": spec.spank["options"] | _pyxis_options(options)}
    else:
        plan["scratch"] = scratch.new_path()
        plan["image"] = {
            "options": options.given(),
            "runtime": runtime.kind,
            "program": runtime.program,
            "path": f"{Path(runtime.program).parent}:{detection.search_path()}",
            "cache": settings.cache,
            "cache_mib": settings.cache_mib,
            **_device_entries(spec, runtime.kind),
        }


def _effective_options(spec: LaunchSpec | SrunSpec) -> JobOptions:
    """Return the job's options, overridden by the step's. Raises ValueError."""
    of_job = parse_arguments(spec.run.get("image", ""))
    of_step = parse_arguments(spec.container.removeprefix(DIRECTIVE))
    if of_step.container_image is not None:
        of_job = replace(of_job, container_name=None)
    options = of_job.merge(of_step)
    if options.container is None:
        raise ValueError("the container options need --container-image")
    return options


def _pyxis_options(options: JobOptions) -> dict[str, str | None]:
    """Return the options as srun would send them to the pyxis plugin."""
    values = options.given()
    given = [(option.name, values[option.field]) for option in IMAGE_OPTIONS if option.field in values]
    return {
        option_env_name(detection.PYXIS, name if value else f"no-{name}"): None if isinstance(value, bool) else value
        for name, value in given
    }


def _device_entries(spec: LaunchSpec | SrunSpec, kind: str) -> ImageSection:
    devices = spec.gres_access.devices
    files = [file for _, device in devices for file in device.files]
    nvidia = [(index, device) for index, device in devices if device.is_nvidia_gpu]
    specs = detection.read_cdi_specs() if nvidia and kind == detection.PODMAN else {}
    return {
        "nvidia_gpus": [_cdi_name(index, device, "\n".join(specs.values())) for index, device in nvidia],
        "cdi_copies": cdi.compatible_copies(specs),
        "device_files": [file for file in files if not re.match("/dev/(nvidia|dxg)", file)],
        # Podman gives a container only the step's devices, and drivers number what they find from 0.
        "task_variables": list(spec.gres_access.renumbered) if kind == detection.PODMAN else [],
    }


def _cdi_name(index: int, device: GresDevice, specs: str) -> str:
    """Return a GPU's CDI name. Older specifications know a GPU only by its position in the driver's order."""
    if device.uuid or (device.vendor_uuid and device.vendor_uuid in specs):
        return f"{detection.CDI_KIND}={device.uuid or device.vendor_uuid}"
    position = index if device.runtime_index is None else device.runtime_index
    return f"{detection.CDI_KIND}={position + device.unmanaged_before}"

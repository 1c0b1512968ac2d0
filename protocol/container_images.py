"""The values of `--container-image` and its companions, which are spelled as in NVIDIA's pyxis.

`protocol.job_options` declares the options.
"""

import re
from typing import NamedTuple

START_FAILED = 125
"""The exit code of a task whose container could not be started, as in Podman."""
START_FAILED_TEXT = "cannot start the container"
NO_IMAGE = "none"
"""The image that makes a step run on the host, although its job has an image."""
KEEP_VARIABLE = "FLURM_CONTAINER_ENV"
"""The variable that lists further names for --container-env."""
PULL_NOTICE = "flurm: pulling image"
"""The start of the lines that a pull writes to the step's stderr."""
READY_NOTICE = "flurm: the container is ready"
"""The line with which the job of `flurm dev` reports that sessions can start."""
IMAGE_COMMENT = "Container: "
"""The start of the line of a job's SystemComment that has its container options."""
MAX_VALUE_CHARS = 4096
_FILE = r"[/.~].*|.*\.(sif|sqsh|tar|tar\.gz|tgz)"
_REFERENCE = r"[a-z0-9][a-z0-9._-]*(/[a-z0-9][a-z0-9._-]*)*(:\w[\w.-]{0,127})?(@sha256:[0-9a-f]{64})?"
_REGISTRY = r"[A-Za-z0-9][A-Za-z0-9.-]*(:[0-9]{1,5})?"
_DOCKER_HUB = "docker.io"
_MOUNT_FLAGS = ("ro", "rw", "rbind", "rprivate")


class Mount(NamedTuple):
    """A bind mount from the host into a container."""

    source: str
    target: str
    is_read_only: bool = False


def is_file(image: str) -> bool:
    """Return whether an image is named by a path on the node."""
    return bool(re.fullmatch(_FILE, image))


def full_reference(image: str) -> str:
    """Return REGISTRY/NAME:TAG or REGISTRY/NAME@DIGEST for the name of an image in a registry. Raises ValueError."""
    text = image.removeprefix("docker://")
    registry, separator, name = text.partition("#" if "#" in text else "/")
    if separator != "#" and not (separator and re.search("[.:]|^localhost$", registry)):
        registry, name = _DOCKER_HUB, text
        if re.fullmatch(r"([\w-]+\.)+(io|com|org|net|dev|edu)(:[0-9]+)?", name):
            raise ValueError("this is a registry without an image; on an #SBATCH line, write / or \\# instead of #")
    if "@" in registry:
        raise ValueError("omit USER@; the registry login that you have stored on the node applies")
    if not (re.fullmatch(_REGISTRY, registry) and re.fullmatch(_REFERENCE, name, re.ASCII)):
        raise ValueError("expected [REGISTRY/]NAME[:TAG] with NAME in lower case, or the path of an image file")
    if registry == _DOCKER_HUB and "/" not in name:
        name = f"library/{name}"
    name = re.sub(":[^@]*@", "@", name)  # A digest overrides the tag, and runtimes refuse docker:// with both.
    return f"{registry}/{name}{'' if ':' in name else ':latest'}"


def split_mounts(text: str) -> list[Mount]:
    """Parse SOURCE[:TARGET[:FLAGS]],... Raises ValueError."""
    mounts = []
    for item in filter(None, map(str.strip, text.split(","))):
        source, target, flags = (*item.split(":", 2), "", "")[:3]
        if not source or not (target or source).startswith(("/", "~")) or not (target or source).strip("/"):
            raise ValueError("expected SOURCE:TARGET[:ro],... with an absolute TARGET other than /")
        if not {*filter(None, flags.split("+"))} <= {*_MOUNT_FLAGS}:
            raise ValueError(f"the flags of a mount are {', '.join(_MOUNT_FLAGS)}, separated by +")
        mounts.append(Mount(source, target or source, "ro" in flags.split("+")))
    return mounts


def parse_image(value: object) -> str:
    """Validate the value of --container-image. Raises ValueError, as do the other parsers."""
    if not is_file(text := _text(value)):
        full_reference(text)
    return text


def parse_mounts(value: object) -> str:
    """Validate the value of --container-mounts."""
    split_mounts(text := _text(value))
    return text


def parse_workdir(value: object) -> str:
    """Validate the value of --container-workdir."""
    if not (text := _text(value)).startswith("/"):
        raise ValueError("expected an absolute path in the container")
    return text


def parse_variable_names(value: object) -> str:
    """Validate the value of --container-env."""
    if not re.fullmatch(r"[^\s,=]+(,[^\s,=]+)*", text := _text(value)):
        raise ValueError("expected names of variables, without values; export the values or set them with --env")
    return text


def parse_name(value: object) -> str:
    """Validate the value of --container-name."""
    if not re.fullmatch(r"[A-Za-z0-9][\w.-]{0,99}", text := _text(value), re.ASCII):
        raise ValueError("expected up to 100 letters, digits, dots, dashes and underscores")
    return text


def _text(value: object) -> str:
    if not isinstance(value, str) or not 0 < len(value) <= MAX_VALUE_CHARS or not value.isprintable():
        raise ValueError(f"expected 1 to {MAX_VALUE_CHARS} printable characters")
    return value

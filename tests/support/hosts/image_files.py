"""Small container images, assembled from this machine's own shell, tools and Python, with no sshd and no FLURM."""

import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import tarfile
from collections.abc import Iterable
from pathlib import Path

PYTHON = Path("/usr/bin/python3")
MARKER = "/etc/image"
"""The file that holds the name of a test image."""
FOREIGN_FILE = "/var/owned-by-33"
ENVIRONMENT = ("PATH=/opt/tools:/usr/bin:/bin", "FROM_IMAGE=yes", "SHARED=image")
_TOOLS = "sh bash cat chown dd df env grep head id ls mkdir nproc printenv rm sleep sort stat touch true wc"
_MODULES = ("*.py", "encodings/*.py", "collections/*.py", "re/*.py", "lib-dynload/resource*")
"""Enough of the standard library for the tests, whose time depends on the size of the image."""
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


def base_layer() -> bytes:
    """Return a root file system with the tools, Python and their libraries, as a tar archive."""
    tools = {f"usr/bin/{name}": Path(shutil.which(name, path=os.defpath) or name) for name in _TOOLS.split()}
    standard_library = Path("/usr/lib", PYTHON.resolve().name)
    listing = subprocess.run(["ldd", PYTHON, *tools.values()], capture_output=True, text=True, check=False).stdout
    libraries = {name.lstrip("/"): Path(name) for name in re.findall(r"(/\S+) \(0x", listing)}
    modules = [path for pattern in _MODULES for path in standard_library.glob(pattern) if path.is_file()]
    files = tools | libraries | {"usr/bin/python3": PYTHON} | {str(path).lstrip("/"): path for path in modules}
    texts = {"etc/passwd": "root:x:0:0::/root:/bin/sh\n", "etc/group": "root:x:0:\n", FOREIGN_FILE[1:]: "old\n"}
    stream = io.BytesIO()
    with tarfile.open(fileobj=stream, mode="w", dereference=True) as tar:
        parents = {str(parent) for name in (*files, *texts) for parent in Path(name).parents[:-1]}
        for name in sorted({*parents, "tmp", "proc", "sys", "dev"}):
            _add(tar, name, type=tarfile.DIRTYPE, mode=0o755)
        _add(tar, "bin", type=tarfile.SYMTYPE, linkname="usr/bin")
        for name, path in files.items():
            tar.add(path, name)
        for name, text in texts.items():
            _add(tar, name, text.encode(), uid=33 * (f"/{name}" == FOREIGN_FILE))
    return stream.getvalue()


def write_archive(path: Path, name: str, base: bytes, padding_mib: int = 0) -> None:
    """Write an image as `docker save` would. Its `MARKER` contains `name`."""
    top = _tar([(MARKER[1:], f"{name}\n".encode()), ("padding", os.urandom(padding_mib << 20))])
    layers = {f"{hashlib.sha256(layer).hexdigest()}.tar": layer for layer in (base, top)}
    config = {
        "architecture": _ARCHITECTURES.get(os.uname().machine, os.uname().machine),
        "os": "linux",
        "config": {"Env": ENVIRONMENT, "User": "33", "WorkingDir": "/var", "Entrypoint": ["/bin/false"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{file.removesuffix('.tar')}" for file in layers]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [f"localhost/{name}:latest"], "Layers": list(layers)}]
    documents = {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    path.write_bytes(_tar((layers | documents).items()))


def _tar(files: Iterable[tuple[str, bytes]]) -> bytes:
    stream = io.BytesIO()
    with tarfile.open(fileobj=stream, mode="w") as tar:
        for name, data in files:
            _add(tar, name, data)
    return stream.getvalue()


def _add(tar: tarfile.TarFile, name: str, data: bytes = b"", **attributes: object) -> None:
    info = tarfile.TarInfo(name)
    info.size = len(data)
    for key, value in attributes.items():
        setattr(info, key, value)
    tar.addfile(info, io.BytesIO(data))

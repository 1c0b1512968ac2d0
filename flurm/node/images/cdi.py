"""Copies of the node's CDI specifications that every supported Podman can read.

Podman discards a whole specification that has a version or a field which it does not know, and distributions ship a
Podman that is years older than NVIDIA's toolkit. What later versions add, such as `additionalGids`, concerns the
container's first process. Tasks only join its mount namespace, so the copies lose nothing, whatever Podman's version.
"""

import json
from functools import lru_cache
from typing import Any

VERSION = "0.5.0"
_READABLE_VERSIONS = ("0.1.0", "0.2.0", "0.3.0", "0.4.0", VERSION)
_EDITS = ("env", "deviceNodes", "hooks", "mounts")


def compatible_copies(specs: dict[str, str]) -> dict[str, str]:
    """Return, by path, the text to show Podman in place of each specification that is newer than `VERSION`."""
    return {path: copy for path, text in specs.items() if (copy := _downgrade(text))}


@lru_cache(maxsize=8)
def _downgrade(text: str) -> str | None:
    import yaml  # Slow to import, and most nodes never need it.

    try:
        spec = yaml.safe_load(text)
        if spec["cdiVersion"] in _READABLE_VERSIONS:
            return None
        devices = [{"name": str(device["name"]), "containerEdits": _known_edits(device)} for device in spec["devices"]]
        copy = {"cdiVersion": VERSION, "kind": spec["kind"], "devices": devices, "containerEdits": _known_edits(spec)}
        return json.dumps(copy)
    except yaml.YAMLError, AttributeError, KeyError, TypeError, ValueError:
        return None  # Podman reports the devices that it cannot resolve.


def _known_edits(owner: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in (owner.get("containerEdits") or {}).items() if name in _EDITS}

"""The doctor's comparison of a cluster's settings with those that a new cluster gets."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from flurm.cli.doctor.findings import Finding, note
from flurm.config import Config
from flurm.config.load import SYSTEM_CONFIG_FILES
from flurm.config.managed.cache import DEFAULT_TEXT
from flurm.config.managed.editing import has_key, set_key
from flurm.config.managed.new_cluster import missing_defaults


def check(config: Config) -> Iterator[Finding]:
    """Yield a note on how to adopt the settings of a new cluster that this one neither has nor overrides."""
    texts = [config.cluster_text or DEFAULT_TEXT]
    if config.source is not None:
        with contextlib.suppress(OSError):
            texts.append(Path(config.source).read_text("utf-8-sig"))
    missing = missing_defaults(texts, is_joined=config.host_role is not None)
    if config.slurm_conf is not None:  # Slurm's own keys are the site's business.
        missing = {key: value for key, value in missing.items() if hasattr(config, key) and key != "fair_sharing"}
    if not missing:
        return
    text = f"this cluster lacks settings that new clusters get: {', '.join(missing)}"
    if config.is_managed:
        # `flurm init` of release 0.2.0 stored this key, which takes precedence over the proportional memory.
        if "proportional_defaults" in missing and has_key(texts[0], "def_mem_per_cpu"):
            missing["def_mem_per_cpu"] = "0"
        arguments = " ".join(f"{key}={value}" for key, value in missing.items())
        yield note(text, f"to adopt them, run `flurm config set {arguments}` on a controller")
    else:
        lines = (set_key(DEFAULT_TEXT, key, value).splitlines() for key, value in missing.items())
        settings = ", ".join(f"`{line}` under {table}" for *_, table, line in lines)
        path = config.source or SYSTEM_CONFIG_FILES[0]
        yield note(text, f"to adopt them, add {settings} to {path} on every host, and run `flurm scontrol reconfigure`")

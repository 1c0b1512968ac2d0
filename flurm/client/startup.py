"""Process-wide settings that shorten the start of a client command, most of whose run time goes into imports.

The modules listed here are imported by code that commands share with the daemons, but a typical command does not use
them. They are executed on first use (see `flurm.util.deferred_imports`). To keep it that way, code that commands load
uses `module.name` for their contents, and imports from the submodules of the listed packages.
tests/integration/client/test_imports.py checks the result.
"""

import gc
import sys

from flurm.util.deferred_imports import defer_imports

DEFERRED_LIBRARIES = (
    "base64", "bz2", "concurrent.futures", "difflib", "glob", "hashlib", "hmac", "json", "msgspec.inspect",
    "msgspec.json", "msgspec.msgpack", "msgspec.toml", "msgspec.yaml", "psutil", "secrets", "shutil", "subprocess",
    "tomllib",
)  # fmt: skip
DEFERRED_MODULES = {
    "flurm": ("config",),
    "flurm.config": ("auth", "burst_buffer", "client_settings", "lint", "mcs", "suggestions", "toml_lines"),
    "flurm.core": ("policy.tres", "records.cluster", "records.nodes", "records.topology", "select.licenses"),
    "flurm.slurm": ("launch.spec", "name_service"),
    "protocol": (
        "auth", "compiler", "credential", "messages", "auth.authenticator", "auth.jwt", "auth.slurm_token",
        "messages.config", "messages.credentials", "messages.dbd_cond",
    ),
}  # fmt: skip
"""FLURM's deferred modules, by package."""
SHADOWED_MODULES = ("flurm.config.load",)
"""The submodules whose package exports a function of the same name."""
LONG_RUNNING_COMMANDS = ("salloc", "sattach")
"""These run as long as a job, during which an upgrade may replace FLURM's files. They defer only libraries."""
LONG_STEP_S = 10.0
"""Many steps are short, so srun defers FLURM's modules too, until it has waited this long."""
GC_THRESHOLD = 200_000
"""More objects than a command's imports create. They all stay alive, so a collection would find nothing."""


def prepare_command(name: str) -> None:
    """Set up a process that runs nothing but the client command `name`."""
    gc.set_threshold(GC_THRESHOLD)
    modules = [f"{package}.{module}" for package, modules in DEFERRED_MODULES.items() for module in modules]
    modules += [
        ".".join(("flurm", "protocol", name)) for name in DEFERRED_MODULES["protocol"]
    ]  # As named when installed.
    defer_imports([*DEFERRED_LIBRARIES, *(() if name in LONG_RUNNING_COMMANDS else modules)], SHADOWED_MODULES)
    _import_msgspec()


def _import_msgspec() -> None:
    """Import msgspec without its optional dependency typing_extensions, which takes longer to load than msgspec."""
    if "typing_extensions" in sys.modules:
        return
    sys.modules["typing_extensions"] = None  # type: ignore[assignment]  # Makes its import fail.
    try:
        import msgspec  # noqa: F401
    finally:
        del sys.modules["typing_extensions"]

"""The public API as the manual defines it, which is all that a release from 0.3.0 on promises to keep.

As a module, this records the API of the running release in `tests/data/released`. The format is that of
`public_names.interface`, which also covers internal names and therefore serves only the earlier releases.
"""

import importlib
import inspect
import json
import re
from collections.abc import Iterator

import flurm.api
from tests.support.transcripts import ROOT
from tests.support.upgrade.public_names import is_ours, keywords, members

DIRECTORY = ROOT / "tests/data/released"
PAGES = {
    "docs/reference/python-api.md": {"flurm": "", "flurm.aio": "", "flurm.testing": "", "flurm.testing.plugin": ""},
    "docs/internals/actor-runtime.md": {
        "flurm.otp": "", "flurm.otp.debug": "", "flurm.otp.gen_statem": "", "flurm.otp.runtime.sim": "",
    },
    "docs/administration/scheduling.md": {
        "flurm.sched.policies": "Policy Fifo Backfill Fairshare", "flurm.sched.plan": "Plan",
        "flurm.core.records.cluster": "Cluster", "flurm.core.records.jobs": "Job JobSpec Script",
        "flurm.core.records.nodes": "Node Partition",
    },
}  # fmt: skip
"""The modules that each page documents, with any public names that it does not spell out."""


def describe() -> dict[str, list[str]]:
    """Map each public `module:name` and `module:Class.member` to its keyword arguments."""
    entries = {}
    for page, modules in PAGES.items():
        code = re.findall(r"```.*?```|`[^`]+`|^#[^\n]*", (ROOT / page).read_text(), re.S | re.M)
        documented = {"__init__", *re.findall(r"\w+", " ".join(code))}
        for module, names in modules.items():
            entries |= _describe_module(module, names.split(), documented)
    return dict(sorted(entries.items()))


def _describe_module(module_name: str, names: list[str], documented: set[str]) -> Iterator[tuple[str, list[str]]]:
    module = importlib.import_module(module_name)
    defined = {name for name, value in vars(module).items() if getattr(value, "__module__", "") == module_name}
    exported = flurm.api.__all__ if module is flurm else getattr(module, "__all__", defined & documented)
    for name in names or exported:
        value = getattr(module, name)
        yield f"{module_name}:{name}", keywords(value)
        if inspect.isclass(value) and is_ours(value):
            fields = {*getattr(value, "__struct_fields__", ()), *getattr(value, "__dataclass_fields__", ())}
            for member in members(value) & (documented | fields):
                yield f"{module_name}:{name}.{member}", keywords(getattr(value, member, None))


if __name__ == "__main__":
    lines = ",\n".join(f"{json.dumps(key)}: {json.dumps(value)}" for key, value in describe().items())
    (DIRECTORY / f"{flurm.__version__}.json").write_text(f"{{\n{lines}\n}}\n")

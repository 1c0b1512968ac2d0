"""The examples of docs/user-guide/python.md, and the text of the API reference."""

import re
from pathlib import Path

DOCS = Path(__file__).parents[3] / "docs"
REFERENCE = (DOCS / "reference/python-api.md").read_text()
TEXT = (DOCS / "user-guide/python.md").read_text()
_LISTING_AND_ASYNCIO = r"""
held = flurm.submit("true", name="later", hold=True)
(info,) = flurm.jobs(name="later")
assert (info.state, info.reason) == ("PENDING", "JobHeldUser")
flurm.cancel(flurm.jobs(state="pending", name="later"))
assert sum(node.cpus - node.cpus_used for node in flurm.nodes()) >= 0

import asyncio


async def main():
    jobs = [await flurm.aio.submit(["echo", word]) for word in ("a", "b")]
    await asyncio.gather(*(job.wait() for job in jobs))
    return [await job.output() for job in jobs], await flurm.aio.map(abs, [-1, -2])


assert asyncio.run(main()) == (["a\n", "b\n"], [1, 2])
"""
"""Further examples, which the guide leaves to the reference."""
PROGRAM = "\n".join([*re.findall(r"(?s)```python\n(.*?)```", TEXT), _LISTING_AND_ASYNCIO])
"""The examples that run on any cluster, joined into one program."""
PYTEST_EXAMPLES = re.findall(r"(?s)```py\n(.*?)```", TEXT)

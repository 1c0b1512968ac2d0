"""The examples of docs/python.md."""

import re
from pathlib import Path

TEXT = (Path(__file__).parents[2] / "docs" / "python.md").read_text()
PROGRAM = "\n".join(re.findall(r"(?s)```python\n(.*?)```", TEXT))
"""Those that run on any cluster, as one program."""
OF_TESTS = re.findall(r"(?s)```py\n(.*?)```", TEXT)

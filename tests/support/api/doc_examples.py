"""The examples of docs/user-guide/python.md, and the text of the API reference."""

import re
from pathlib import Path

DOCS = Path(__file__).parents[3] / "docs"
REFERENCE = (DOCS / "reference/python-api.md").read_text()
TEXT = (DOCS / "user-guide/python.md").read_text()
PROGRAM = "\n".join(re.findall(r"(?s)```python\n(.*?)```", TEXT))
"""The examples that run on any cluster, joined into one program."""
PYTEST_EXAMPLES = re.findall(r"(?s)```py\n(.*?)```", TEXT)

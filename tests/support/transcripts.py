"""Extract the commands of a Markdown page, with the output that the page shows for them."""

import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]


class Example(NamedTuple):
    """Shell commands, and their output if the page shows it."""

    commands: str
    output: str | None


def read_section(page: str, heading: str) -> str:
    """Return the text under a second-level heading of a page."""
    return (ROOT / page).read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]


def parse_examples(markdown: str) -> list[Example]:
    """Return one example for each `sh` block, and one for each `$` prompt of a `console` block."""
    parsed = []
    for language, block in re.findall(r"^```(sh|console)\n(.*?)^```", markdown, re.S | re.M):
        if language == "sh":
            parsed.append(Example(block, None))
        else:
            parsed += [Example(*part.split("\n", 1)) for part in re.split(r"^\$ ", block, flags=re.M)[1:]]
    assert parsed, "the text has no examples"
    return parsed

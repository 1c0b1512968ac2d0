"""Links and installation instructions in the documentation are valid."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
PAGES = {page: page.read_text() for page in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"))}


def heading_anchors(text):
    headings = re.findall(r"^#+ (.*)", re.sub(r"```.*?```", "", text, flags=re.S), re.M)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_every_link_resolves_to_existing_file_and_heading():
    def is_valid_link(page, link):
        name, _, anchor = link.partition("#")
        target = (page.parent / name).resolve() if name else page
        return target.exists() and (not anchor or anchor in heading_anchors(PAGES[target]))

    links = [(page, link) for page, text in PAGES.items() for link in re.findall(r"\]\(([^):\s]+)\)", text)]
    assert [(page.name, link) for page, link in links if not is_valid_link(page, link)] == []


def test_no_page_installs_flurm_from_package_index():
    index_install = re.compile(r"\binstall (--\S+ (DIR )?)*['`]?flurm[\[=`'\n]", re.I)
    assert [page.name for page, text in PAGES.items() if index_install.search(text.replace("FLURM", ""))] == []

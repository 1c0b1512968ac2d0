"""The pages of the manual lead where they say."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGES = {page: page.read_text() for page in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"))}


def anchors(text):
    headings = re.findall(r"^#+ (.*)", re.sub(r"```.*?```", "", text, flags=re.S), re.M)
    return {re.sub(r"[^\w\- ]", "", each.lower()).replace(" ", "-") for each in headings}


def test_every_link_leads_to_a_file_and_a_heading_that_there_are():
    def leads_somewhere(page, link):
        name, _, anchor = link.partition("#")
        target = (page.parent / name).resolve() if name else page
        return target.exists() and (not anchor or anchor in anchors(PAGES[target]))

    links = [(page, link) for page, text in PAGES.items() for link in re.findall(r"\]\(([^):\s]+)\)", text)]
    assert [(page.name, link) for page, link in links if not leads_somewhere(page, link)] == []


def test_no_page_has_flurm_fetched_from_an_index_where_it_is_not():
    fetched = re.compile(r"\binstall (--\S+ (DIR )?)*['`]?flurm[\[=`'\n]", re.I)
    assert [page.name for page, text in PAGES.items() if fetched.search(text.replace("FLURM", ""))] == []

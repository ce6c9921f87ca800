"""The guides keep advanced subjects away from the readers who do not need them."""

import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
ADVANCED = re.compile(r"\b(?:sites?|level(?:ed|ing)|book(?:s|ed|ings?)?)\b", re.IGNORECASE)


def read_page(name: str) -> str:
    return (DOCS / f"{name}.rst").read_text("utf-8")


def test_one_server_needs_three_pages_without_sites_leveling_or_bookings() -> None:
    customers, _, vendors = read_page("index").partition("**To sell")
    assert len(re.findall(r"(?m)^\d+\. :doc:", vendors)) == 3
    pages = re.findall(r"(?m)^\d+\. :doc:`/(\S+)`", customers)
    assert len(pages) == 3
    assert pages[0] == "start/one-server"
    assert [(page, word) for page in pages for word in ADVANCED.findall(read_page(page))] == []

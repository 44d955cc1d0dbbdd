"""Follows the tutorial, the recipes and the README's clients as a reader would.

A block without a language that ends with `-- bash` starts the sandbox for the later blocks. A
`python` block is saved under the name in its first line. An `sh` block must print the next block.
"""

import re
from itertools import pairwise

import pytest
from nodes import ROOT
from postgres_server import PASSWORD, Postgres
from sandboxes import User

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]

DOCS = ROOT / "docs"
OUTBOX = DOCS / "recipes/outbox.md"
PAGES = {page.stem: page for page in [DOCS / "tutorial.md", *DOCS.glob("recipes/*.md")]}


def follow(user: User, page: str) -> None:
    blocks = re.findall(r"^```(\w*)\n(.*?)\n```$", page, re.MULTILINE | re.DOTALL)
    assert blocks[-1][0] != "sh", "the last commands have no output"
    for (language, text), (_, expected) in pairwise(blocks):
        if language == "python":
            (user.folder / text.splitlines()[0].removeprefix("# ")).write_text(text)
        elif language == "sh":
            # Without a sandbox, a command would reach whatever listens on the default port.
            assert "SPRAWL_NODES" in user.environment or text.startswith("sprawlctl sandbox")
            output, errors = user.run(text)
            pattern = ".*".join(map(re.escape, expected.split("…")))
            assert re.fullmatch(pattern, output.rstrip()), f"{text}\nprinted\n{output}{errors}"
        elif text.endswith(" -- bash"):
            user.enter(text.removesuffix(" -- bash"))


@pytest.mark.parametrize("name", sorted(PAGES.keys() - {OUTBOX.stem}))
def test_page_works_as_written(user: User, name: str) -> None:
    follow(user, PAGES[name].read_text())


def test_outbox_works_as_written(user: User) -> None:
    user.environment["PGPASSWORD"] = PASSWORD
    with Postgres() as postgres:
        follow(user, OUTBOX.read_text().replace("127.0.0.1:5432", postgres.address))


def test_readme_clients_work_as_written(user: User) -> None:
    _, section = (ROOT / "README.md").read_text().split("\n## A cluster in one command\n")
    follow(user, section.split("\n## ")[0].replace("target/debug/", ""))

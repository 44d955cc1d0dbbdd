"""Builds the manual into target/site with mdBook, and checks its links. `make site` runs it.

The pages are written for GitHub, so mdBook gets a copy of them. Each file or folder outside docs/
to which they link becomes a page too, and the site therefore needs no other host.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path
from urllib.parse import unquote

from pages import DOCS, ROOT

SITE = (ROOT / "target/site").resolve()
INDEX = DOCS / "README.md"
IMAGES = (".gif", ".jpg", ".png", ".svg")
# Code is matched first, so that only the links outside it have a `path`.
LINK = re.compile(r"(`+).*?\1|\]\((?P<path>[^)#:\s]+)(?=[#)])", re.DOTALL)


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        book = Path(folder)
        pages = copy_pages(book / "src")
        (book / "src/SUMMARY.md").write_text(summary(pages))
        shutil.copy(ROOT / "tools/docs/book.toml", book)
        subprocess.run(["mdbook-mermaid", "install", book], check=True)
        subprocess.run(["mdbook", "build", "--dest-dir", SITE, book], check=True)
    if problems := broken_links():
        sys.exit("\n".join(problems))
    print(f"the manual is at {SITE / 'index.html'}")


def copy_pages(folder: Path) -> list[Path]:
    """Copies the manual and all that it links to, and returns the sources of the pages."""
    sources = sorted(DOCS.rglob("*.md"))
    # The list grows while it is read.
    for source in sources:
        copy = folder / site_path(source)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if source.suffix in IMAGES:
            shutil.copy(source, copy)
            continue
        text = as_markdown(source)
        copy.write_text(rewrite_links(source, text))
        sources.extend([target for target in targets(source, text) if target not in sources])
    return [source for source in sources if source.suffix not in IMAGES]


def site_path(source: Path) -> Path:
    if source.is_relative_to(DOCS):
        name = str(source.relative_to(DOCS))
    else:
        # Web servers often hide names that begin with a dot.
        name = f"repository/{source.relative_to(ROOT)}".replace("/.", "/dot-")
    return Path(name if source.suffix in (".md", *IMAGES) else f"{name}.md")


def as_markdown(source: Path) -> str:
    if source.suffix == ".md":
        return source.read_text()
    heading = f"# `{source.relative_to(ROOT)}`\n\n"
    if source.is_dir():
        names = subprocess.check_output(["git", "ls-files"], cwd=source, text=True).splitlines()
        return heading + "".join(f"- [`{name}`]({source.name}/{name})\n" for name in names)
    return f"{heading}`````{source.suffix[1:]}\n{source.read_text(errors='replace')}\n`````\n"


def resolve(source: Path, link: re.Match[str]) -> Path | None:
    if not link["path"]:
        return None
    target = (source.parent / link["path"]).resolve()
    if not target.exists() or not target.is_relative_to(ROOT):
        return None
    readme = target / "README.md"
    return readme if readme.exists() else target


def targets(source: Path, text: str) -> list[Path]:
    found = dict.fromkeys(resolve(source, link) for link in LINK.finditer(text))
    return [target for target in found if target]


def rewrite_links(source: Path, text: str) -> str:
    def replace(link: re.Match[str]) -> str:
        if target := resolve(source, link):
            return "](" + os.path.relpath(site_path(target), site_path(source).parent)
        return link[0]

    return LINK.sub(replace, text)


def summary(pages: list[Path]) -> str:
    """Lists the pages under the headings of the index, in the order of its links."""
    unlisted = set(pages)
    lines = ["# Summary", ""]

    def add(page: Path, indent: str = "") -> None:
        unlisted.remove(page)
        title = str(page.relative_to(ROOT))
        if page.is_relative_to(DOCS):
            title = re.findall(r"^# (.+)", as_markdown(page), re.MULTILINE)[0]
        lines.append(f"{indent}- [{title}]({site_path(page)})")

    # The text that introduces a section may mention a page that another section lists.
    index = INDEX.read_text()
    entries = "\n".join(re.findall(r"^[-| ].*", index, re.MULTILINE))
    in_entries = targets(INDEX, entries)
    in_index = targets(INDEX, index)
    add(INDEX)
    for line in index.splitlines():
        if line.startswith("##"):
            lines += ["", f"# {line.lstrip('# ')}", ""]
        for page in targets(INDEX, line):
            is_mention = page in in_entries and not line.startswith(("-", "|", " "))
            if is_mention or page not in unlisted or not page.is_relative_to(DOCS):
                continue
            add(page)
            # A folder may have an index of its own, as the decision records do.
            if page.name == "README.md":
                for child in sorted(unlisted.difference(in_index)):
                    if child.parent == page.parent:
                        add(child, "  ")
    lines += ["", "# Appendix", "", "- [Files of the repository]()"]
    for page in sorted(unlisted):
        add(page, "  ")
    return "\n".join(lines) + "\n"


def broken_links() -> list[str]:
    read = cache(Path.read_text)
    problems = []
    for page in sorted(SITE.rglob("*.html")):
        content = read(page).partition("<main>")[2].partition("</main>")[0]
        for link in re.findall(r'<(?:a|img) (?:href|src)="([^":]+)"', content):
            path, _, anchor = unquote(link).partition("#")
            target = (page.parent / path).resolve() if path else page
            exists = target.is_relative_to(SITE) and target.is_file()
            if not exists or (anchor and f'id="{anchor}"' not in read(target)):
                problems.append(f"{page.relative_to(SITE)}: broken link to {link}")
    return problems


if __name__ == "__main__":
    main()

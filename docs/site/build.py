"""Builds the manual as a site in target/site, with mdBook. `.ci/site` also checks its links.

docs/README.md is the only list of pages, and becomes the sidebar. Pages keep their paths, so the
same relative links work in the repository and in the site.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
# The `src` of book.toml. Like all other paths, it is relative to the repository.
PAGES = Path("target/site-pages")
CONTENTS = Path("docs/README.md")
HEADING_OR_PAGE = re.compile(r"(?m)^## (.+)|\[([^]]+)\]\(([^):#]+\.md)\)")
# The relative target of a link or an image, without its fragment.
TARGET = re.compile(r'(?:(?<=\]\()|(?<=src="))[\w./-]+(?=[)#"])')


def resolve(page: Path, target: str) -> Path:
    return Path(os.path.normpath(page.parent / target))


def sidebar(index: Path, pages: list[Path], indent: str = "") -> Iterator[str]:
    """Yields mdBook's summary of the pages that `index` lists, and adds them to `pages`.

    A README below docs/ is an index too, of the pages in its folder.
    """
    for heading, text, target in HEADING_OR_PAGE.findall(index.read_text()):
        page = resolve(index, target)
        if heading:
            if not indent:
                yield f"# {heading}"
        elif page not in pages and (not indent or page.parent == index.parent):
            pages.append(page)
            title = " ".join(text.split())
            yield f"{indent}- [{title[0].upper()}{title[1:]}]({page})"
            if page.name == index.name and page.is_relative_to(index.parent):
                yield from sidebar(page, pages, indent + "  ")


def write(path: Path, content: bytes) -> None:
    (PAGES / path).parent.mkdir(parents=True, exist_ok=True)
    (PAGES / path).write_bytes(content)


def collect(page: Path) -> None:
    """Copies a page, with its images and the source files that it links to."""

    def attach(link: re.Match[str]) -> str:
        file = resolve(page, link[0])
        if file.suffix == ".md" or not file.is_file() or ".." in file.parts:
            return link[0]
        # Browsers show a text file, but would download a source file.
        suffix = "" if file.suffix in (".png", ".svg") else ".txt"
        write(Path(f"{file}{suffix}"), file.read_bytes())
        return link[0] + suffix

    write(page, TARGET.sub(attach, page.read_text()).encode())


def main() -> None:
    os.chdir(HERE.parents[1])
    pages = [Path("README.md"), CONTENTS]
    summary = ["- [Overview](README.md)", f"- [Contents]({CONTENTS})", *sidebar(CONTENTS, pages)]
    if missing := sorted(set(CONTENTS.parent.rglob("*.md")) - set(pages)):
        sys.exit(f"{CONTENTS} does not list {', '.join(map(str, missing))}")
    if PAGES.exists():
        shutil.rmtree(PAGES)
    for page in pages:
        collect(page)
    write(Path("SUMMARY.md"), "\n".join(summary).encode())
    sys.exit(subprocess.call(["mdbook", "build", HERE]))


if __name__ == "__main__":
    main()

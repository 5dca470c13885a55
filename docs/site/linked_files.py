"""An mdBook preprocessor that makes the repository's relative links work on the site.

Each linked file or directory that SUMMARY.md does not list becomes a page below the tour of the
code, so the site needs no address of the repository.
"""

import json
import os
import re
import sys
from pathlib import Path
from typing import Any

DOCS = Path(__file__).resolve().parents[1]
ROOT = DOCS.parent
IMAGES = {".png", ".svg"}
# Code is matched too, so that it is skipped even if it looks like a link.
CODE_OR_LINK = re.compile(
    r"(?P<ticks>`+).*?(?P=ticks)|(?<=\]\()(?P<file>[^\s:#)]+)(?=[#)])", re.DOTALL
)

Chapter = dict[str, Any]


def site_path(file: Path) -> Path:
    """Returns a file's path in the book. mdBook replaces `.md` with `.html`."""
    if file == ROOT / "README.md":
        return Path("index.md")
    if file == DOCS / "SUMMARY.md":
        return Path("contents.md")
    if file.is_relative_to(DOCS) and file.suffix in {".md", *IMAGES}:
        return file.relative_to(DOCS)
    # Web servers often hide directories such as .github.
    name = str(file.relative_to(ROOT)).lstrip(".")
    return Path(name if file.suffix == ".md" else f"source/{name}.md")


def markdown(file: Path) -> str:
    """Returns the page that shows a file or lists a directory."""
    if file.suffix == ".md":
        return file.read_text("utf-8")
    title = f"# {file.relative_to(ROOT)}\n\n"
    if file.is_dir():
        names = sorted(child.name for child in file.iterdir())
        return title + "".join(f"- [{name}]({file.name}/{name})\n" for name in names)
    return f"{title}`````{file.suffix[1:] or 'text'}\n{file.read_text('utf-8').rstrip()}\n`````\n"


def convert(file: Path, files: list[Path]) -> Chapter:
    """Returns a file's page with the site's links, and appends new link targets to `files`."""
    path = site_path(file)

    def relink(match: re.Match[str]) -> str:
        if not match["file"]:
            return match[0]
        target = (file.parent / match["file"]).resolve()
        if not target.exists() or not target.is_relative_to(ROOT):
            sys.exit(f"{file} links to {match['file']}, which is not in the repository")
        # mdBook itself copies the images, and redirects the unlisted pages of docs/.
        is_page = target.parent == DOCS and target.suffix == ".md" and target.stem != "SUMMARY"
        if target not in files and target.suffix not in IMAGES and not is_page:
            files.append(target)
        return os.path.relpath(site_path(target), path.parent)

    content = CODE_OR_LINK.sub(relink, markdown(file))
    return {"content": content, "path": str(path), "source_path": str(path)}


def main() -> None:
    _context, book = json.load(sys.stdin)
    chapters = [item["Chapter"] for item in book["items"] if "Chapter" in item]
    listed = {(DOCS / chapter["path"]).resolve(): chapter for chapter in chapters}
    tour = listed[DOCS / "code.md"]
    files = list(listed)
    # The loop also visits the files that it appends.
    pages = {file: convert(file, files) for file in files}
    for file, page in sorted(pages.items()):
        if file in listed:
            listed[file].update(page)
            continue
        page.update(
            name=str(file.relative_to(ROOT)),
            number=[*tour["number"], len(tour["sub_items"]) + 1],
            parent_names=[tour["name"]],
            sub_items=[],
        )
        tour["sub_items"].append({"Chapter": page})
    json.dump(book, sys.stdout)


# mdBook first runs `supports RENDERER`, for which exit code 0 means yes.
if __name__ == "__main__" and sys.argv[1:2] != ["supports"]:
    main()

"""Builds the documentation site with Zensical, and fails on a broken link or anchor.

The pages are written for the repository, so they also link to files outside docs/. The site is
therefore built from a copy that has the repository's layout, and a page for each linked source
file. Its navigation follows docs/README.md.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
BUILD = ROOT / "build" / "docs"
INDEX = Path("docs/README.md")
# The path in a relative link.
TARGET = re.compile(r"(?<=\]\()[^):#\s]+(?=[)#])")
PICTURES = (".png", ".svg")
UNSEARCHED = "---\nsearch:\n  exclude: true\n---\n"


def resolve(page, target):
    return Path(os.path.normpath(page.parent / target))


def has_own_page(path):
    return path.suffix in (".md", *PICTURES)


def is_in_manual(path):
    """Return whether a search covers a page. The others would crowd out the answers for users."""
    return path == Path("README.md") or (path.parts[0] == "docs" and "internals" not in path.parts)


def markdown_of(path):
    """Return the text of a page, or a page that shows a source file or lists a directory."""
    source = ROOT / path
    if source.is_dir():
        names = sorted(each.name for each in source.glob("[a-zA-Z]*") if each.is_file())
        return f"# {path}\n\n" + "".join(f"- [{name}]({path.name}/{name})\n" for name in names)
    text = source.read_text("utf-8")
    return text if path.suffix == ".md" else f"# {path}\n\n````{path.suffix[1:]}\n{text}\n````\n"


def copy_with_links(path):
    """Copy a file into the site's source, followed by everything that it links to."""
    copy = BUILD / "source" / (path if has_own_page(path) else f"{path}.md")
    if copy.exists():
        return
    copy.parent.mkdir(parents=True, exist_ok=True)
    if path.suffix in PICTURES:
        shutil.copyfile(ROOT / path, copy)
        return
    copy.touch()

    def follow(match):
        target = resolve(path, match[0])
        if target.is_absolute() or ".." in target.parts or not (ROOT / target).exists():
            sys.exit(f"{path}: broken link to {match[0]}")
        copy_with_links(target)
        return match[0] if has_own_page(target) else f"{match[0].rstrip('/')}.md"

    text = markdown_of(path)
    if path.suffix == ".md" or (ROOT / path).is_dir():
        text = TARGET.sub(follow, text)
    copy.write_text(text if is_in_manual(path) else UNSEARCHED + text, "utf-8")


def navigation(pages):
    """Return a section for each heading of the index, and list other pages as internals."""
    sections = {"Home": "README.md", "Contents": str(INDEX)}
    listed = {Path("README.md"), INDEX}
    for section in markdown_of(INDEX).split("\n## ")[1:]:
        items = sections[section.partition("\n")[0]] = []
        for title, target in re.findall(r"^[|-] [^\[\n]*\[(.+?)\]\(([^)#]+\.md)", section, re.M):
            page = resolve(INDEX, target)
            if page not in listed:
                listed.add(page)
                items.append({title.replace("`", ""): str(page)})
    sections.setdefault("Internals", []).extend(str(page) for page in pages if page not in listed)
    return [{heading: items} for heading, items in sections.items()]


def main():
    shutil.rmtree(BUILD, ignore_errors=True)
    pages = sorted(each.relative_to(ROOT) for each in ROOT.glob("docs/**/*.md"))
    for page in (Path("README.md"), *pages):
        copy_with_links(page)
    shutil.copy(ROOT / "docs" / "site" / "site.css", BUILD / "source")
    settings = (ROOT / "docs" / "site" / "mkdocs.yml").read_text("utf-8")
    (BUILD / "mkdocs.yml").write_text(f"{settings}nav: {json.dumps(navigation(pages))}\n", "utf-8")
    if subprocess.call([sys.executable, "-m", "zensical", "build", "--strict"], cwd=BUILD):
        sys.exit(1)
    print("To read and search it: python3 -m http.server -b 127.0.0.1 -d build/docs/site")


if __name__ == "__main__":
    main()

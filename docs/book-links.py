"""An mdBook preprocessor that lets the same links work in the repository and in the book.

Pages link to each other as plain files. mdBook needs three adjustments:
- A chapter outside docs/ (ARCHITECTURE.md, CHANGELOG.md) is moved into the book.
- A README.md is published as index.html, so links to it must follow.
- A link to a file that is not a chapter becomes text that gives the file's path.
"""

import json
import posixpath
import re
import sys

LINK = re.compile(r"\[([^\]\n]+)\]\(([^)#:\s]+)(#[^)\s]*)?\)")


def chapters(items):
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def in_repository(folder, path):
    return posixpath.normpath(posixpath.join(folder, path))


def in_book(path):
    return path.removeprefix("../").replace("README.md", "index.md").lower()


def relink(chapter, places):
    source = in_repository("docs", chapter["path"])
    folder = posixpath.dirname(places[source]) or "."

    def replace(link):
        text, target, anchor = link.groups("")
        target = in_repository(posixpath.dirname(source), target)
        if target not in places:
            return f"{text} (`{target}` in the repository)"
        return f"[{text}]({posixpath.relpath(places[target], folder)}{anchor})"

    chapter["content"] = LINK.sub(replace, chapter["content"])
    chapter["path"] = places[source]


def main():
    if sys.argv[1:2] == ["supports"]:
        return
    _, book = json.load(sys.stdin)
    pages = list(chapters(book["items"]))
    places = {in_repository("docs", page["path"]): in_book(page["path"]) for page in pages}
    for page in pages:
        relink(page, places)
    json.dump(book, sys.stdout)


main()

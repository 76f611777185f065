"""An mdBook preprocessor that makes the links of the repository's pages work in the book.

A chapter from outside docs/, such as the changelog, gets a path inside the book. A link to a file
that is not part of the book points to $BASALT_SOURCE_URL, or by default to this clone.

The protocol is described at https://rust-lang.github.io/mdBook/for_developers/preprocessors.html.
"""

import json
import os
import pathlib
import posixpath
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
# Code matches first, so that text in it is not taken for a link. The groups are the syntax that
# precedes a link's target, and the target.
LINK = re.compile(r"^ *```.*?^ *```|`[^`\n]*`|(\]\(|^\[[^\]\n]+\]: )([^)\s]+)", re.S | re.M)
FRONT_PAGE = "index.md"


def book_path(path):
    """Returns the path in the book of a chapter or image with a `path` in the repository."""
    if path == "README.md":
        return FRONT_PAGE
    return path.removeprefix("docs/")


def rewrite(content, page, chapters, source_url):
    """Returns the Markdown of `page` with its links adapted. Paths are those in the repository."""

    def replace(match):
        syntax, link = match.groups()
        if not link or re.match(r"#|[a-z]+:", link):
            return match[0]
        name, separator, anchor = link.partition("#")
        target = posixpath.normpath(posixpath.join(posixpath.dirname(page), name))
        if target in chapters or target.startswith("docs/images/"):
            address = posixpath.relpath(book_path(target), posixpath.dirname(book_path(page)))
        elif target == "docs/SUMMARY.md":
            address = posixpath.relpath("toc.html", posixpath.dirname(book_path(page)))
        else:
            address = f"{source_url}/{target}"
        return f"{syntax}{address}{separator}{anchor}"

    return LINK.sub(replace, content)


def all_chapters(items):
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from all_chapters(item["Chapter"]["sub_items"])


def main():
    if sys.argv[1:2] == ["supports"]:
        return
    _, book = json.load(sys.stdin.buffer)
    source_url = os.environ.get("BASALT_SOURCE_URL", ROOT.as_uri()).rstrip("/")
    chapters = {posixpath.normpath(f"docs/{of['path']}"): of for of in all_chapters(book["items"])}
    for page, chapter in chapters.items():
        chapter["content"] = rewrite(chapter["content"], page, chapters, source_url)
        chapter["path"] = book_path(page)
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()

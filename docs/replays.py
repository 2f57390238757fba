#!/usr/bin/env python3
"""An mdBook preprocessor that embeds the replay of each lesson in the lesson's page.

`book.toml` runs this script. The replays come from `chinwag lab --lesson NAME --html FILE`. The script uses
the binary that CHINWAG_BINARY names, or else `target/debug/chinwag`, or else the `chinwag` on the PATH.
"""

import html
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

REMEDY = "hint: run `cargo build`, or set CHINWAG_BINARY to a chinwag binary that was built from this source"


def find_binary() -> str:
    """Returns the path of chinwag, or exits with an error."""
    named = os.environ.get("CHINWAG_BINARY")
    candidates = [named] if named else [str(Path(__file__).parents[1] / "target/debug/chinwag"), "chinwag"]
    for candidate in candidates:
        if path := shutil.which(candidate):
            return path
    sys.exit(f"error: the lessons' replays need chinwag, but cannot run {' or '.join(candidates)}\n{REMEDY}")


def replay(binary: str, lesson: str) -> str:
    """Returns the self-contained HTML page that replays a lesson, or exits with an error."""
    with tempfile.TemporaryDirectory() as directory:
        page = Path(directory, "replay.html")
        command = [binary, "lab", "--lesson", lesson, "--html", str(page)]
        result = subprocess.run(command, capture_output=True, text=True)
        if result.returncode != 0:
            sys.exit(f"error: {binary} cannot replay the lesson {lesson}:\n{result.stderr}{REMEDY}")
        return page.read_text(encoding="utf-8")


def embed(markdown: str, page: str) -> str:
    """Returns a lesson's Markdown with the HTML `page` in a frame below the title."""
    title, text = markdown.split("\n", 1)
    # A blank line would end the HTML block in Markdown.
    source = html.escape(page).replace("\n", "&#10;")
    frame = f'<iframe class="replay" title="Replay of the lesson" srcdoc="{source}"></iframe>'
    return f"{title}\n\n{frame}\n\n## The lesson as text\n{text}"


def chapters(items: list[Any]) -> Iterator[dict[str, Any]]:
    """Yields the chapters among mdBook's items, including the nested chapters."""
    for item in items:
        if "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def main() -> None:
    # mdBook first asks whether a renderer is supported. `book.toml` already names the renderer.
    if sys.argv[1:2] == ["supports"]:
        return
    binary = find_binary()
    _context, book = json.load(sys.stdin.buffer)
    for chapter in chapters(book["items"]):
        path = Path(chapter["source_path"])
        if path.parent.name == "lessons":
            chapter["content"] = embed(chapter["content"], replay(binary, path.stem))
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()

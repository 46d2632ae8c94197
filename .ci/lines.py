"""Prints the lines of Rust in `src` by folder, without tests, comments and blank lines: `python3 .ci/lines.py [SRC]`."""

import re
import sys
from collections import Counter
from pathlib import Path

TEST_NAMES = {"tests", "testing"}

# An inline module of tests, up to its closing brace.
TEST_MODULE = re.compile(r"^#\[cfg\((?:all\()?test\b.*\n(?:pub\S* )?mod \w+ \{\n(?:.*\n)*?\}$", re.MULTILINE)


def count(source: str) -> int:
    lines = (line.strip() for line in TEST_MODULE.sub("", source).splitlines())
    return sum(1 for line in lines if line and not line.startswith("//"))


def main() -> None:
    root = Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).parent.parent / "src"
    folders: Counter[str] = Counter()
    for file in root.rglob("*.rs"):
        names = file.relative_to(root).with_suffix("").parts
        if TEST_NAMES.isdisjoint(names):
            folders[names[0]] += count(file.read_text(encoding="utf-8"))
    for folder, lines in [*folders.most_common(), ("all", folders.total())]:
        print(f"{lines:8,} {folder}")


if __name__ == "__main__":
    main()

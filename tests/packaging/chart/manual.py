"""The examples of values in docs/kubernetes.md."""

import re
import textwrap
from pathlib import Path

TEXT = (Path(__file__).resolve().parents[3] / "docs/kubernetes.md").read_text()
SECTIONS = dict(section.split("\n", 1) for section in TEXT.split("\n## ")[1:])
# The settings that one server can have all at once.
FEATURES = ("tls.", "ioUring.", "metrics.", "backup.")


def settings(section: str) -> list[str]:
    """Each NAME=VALUE of a section, from its text and from the options of its commands."""
    return re.findall(r"(?:`|--set )([a-z][\w.]*=[\w.$]+)", SECTIONS[section])


def file(beginning: str) -> str:
    """The indented block that begins with these words."""
    found = re.search(rf"(?m)^( +){re.escape(beginning)}.*\n(\1.*\n)*", TEXT)
    assert found, beginning
    return textwrap.dedent(found[0])
